# The application of tests/tests/live/shop.rs. The test writes RELEASE and DATA_NODE to .env.
name: shop

x-database-client: &database-client
  environment:
    PGHOST: db
    PGUSER: shop
    PGDATABASE: postgres
    PGCONNECT_TIMEOUT: 10
    RELEASE: ${RELEASE:?}
  secrets: [password]

x-checked: &checked
  interval: 10s
  start_period: 5m
  start_interval: 300ms

x-rolling: &rolling
  update_config: {order: start-first, monitor: 200ms}
  rollback_config: {order: start-first, monitor: 200ms}

services:
  db:
    image: 127.0.0.1:9/postgres
    user: web
    environment:
      PGDATA: /data/postgres
    command:
      - sh
      - -ec
      - |
        if [ ! -e $$PGDATA ]; then
          initdb --no-sync --wal-segsize 1 --username shop --pwfile /run/secrets/password --auth trust
          echo 'host all all all scram-sha-256' >>$$PGDATA/pg_hba.conf
        fi
        exec postgres -h 0.0.0.0 -k /data
    stop_signal: SIGINT
    shm_size: 32m
    secrets: [password]
    volumes: ["rows:/data"]
    healthcheck:
      <<: *checked
      test: psql -h /data -c '' postgres shop
    deploy:
      placement:
        constraints: ["node.hostname==${DATA_NODE:?}"]

  cache:
    image: 127.0.0.1:9/redis
    command: redis-server --protected-mode no

  migrate:
    <<: *database-client
    image: 127.0.0.1:9/postgres
    command: [sh, -c, 'PGPASSWORD=$$(cat /run/secrets/password) psql -v release=$$RELEASE -f /migration']
    configs: [migration]
    depends_on:
      db: {condition: service_healthy}

  app:
    <<: *database-client
    image: 127.0.0.1:9/app
    build: app
    init: true
    healthcheck:
      <<: *checked
      test: wget -q -O /dev/null http://127.0.0.1/schema
    depends_on:
      cache: {condition: service_started}
      migrate: {condition: service_completed_successfully}
    deploy:
      <<: *rolling
      replicas: 3

  web:
    image: 127.0.0.1:9/nginx
    command: nginx -e stderr -c /nginx
    ports: ["8080:80"]
    configs: [nginx]
    depends_on:
      app: {condition: service_healthy}
    deploy: *rolling

configs:
  migration: {file: migration.sql}
  nginx: {file: nginx.conf}
secrets:
  password: {file: password}
volumes:
  rows:
