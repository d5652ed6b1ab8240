# The site of tests/live/year.rs. Services with a changing number of tasks on a node would blur its measures.
x-task: &task
  init: true
  stop_grace_period: 1s

services:
  migrate:
    <<: *task
    build: .
    command: [echo, migrated]

  web:
    <<: *task
    build: .
    command: [httpd, -f, -v, -h, /www]
    depends_on: {migrate: {condition: service_completed_successfully}}
    ports: ["8080:80"]
    configs: [{source: page, target: /www/index.html}]
    secrets: [token]
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1"], start_period: 1m, start_interval: 200ms}
    deploy:
      mode: global
      labels: {shoal.route: "http://year.test:80"}
      update_config: {parallelism: 0, order: start-first, monitor: 100ms}

  worker:
    <<: *task
    build: .
    command: [sh, -c, "echo working; exec sleep 1d"]
    volumes: [/scratch]
    deploy:
      placement: {constraints: [node.hostname==m1]}
      update_config: {monitor: 100ms}

  # Writes about 1 MB a second on each node.
  noisy:
    <<: *task
    image: page:1
    command: [sh, -c, "while sleep 1; do busybox yes $$(busybox printf %01000d 0) | head -n 1000; done"]
    deploy: {mode: global}

  quiet:
    <<: *task
    image: page:1
    command: [sh, -c, "echo quiet in tenth $TENTH; exec sleep 1d"]
    deploy:
      placement: {constraints: [node.hostname==m2]}
      update_config: {monitor: 100ms}

  report:
    <<: *task
    image: page:1
    command: [echo, reported]
    deploy:
      mode: global-job
      labels: {shoal.schedule: "@every 10s"}

configs:
  page: {content: "release $RELEASE"}

secrets:
  token: {environment: TENTH}
