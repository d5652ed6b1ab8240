# A page that asks a second service for its greeting. deploy/quickstart deploys this file.
services:
  web:
    build:
      context: web
      args:
        BASE: ${BASE:-busybox:1.37}
    init: true
    ports: ["8080:80"]
    environment:
      COLOUR: ${COLOUR:-green}
    depends_on:
      greeter: {condition: service_healthy}
    deploy:
      labels:
        shoal.route: hello.test:80
      update_config: &rolling {parallelism: 2, order: start-first, monitor: 1s}
      rollback_config: *rolling

  greeter:
    image: ${BASE:-busybox:1.37}
    command: httpd -f -h /www
    init: true
    configs:
      - {source: greeting, target: /www/index.html}
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1/
      interval: 1s
    deploy:
      replicas: 2
      update_config: *rolling
      rollback_config: *rolling

configs:
  greeting: {file: greeting.txt}
