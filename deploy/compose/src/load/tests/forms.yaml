x-common: &common
  restart: no
  user: common
services:
  web:
    <<: *common
    user: web
    x-note: left out of JSON
    build: {context: ./web, args: [HOME, UNSET], ssh: [default]}
    command: sh -c 'echo $$PATH'
    entrypoint: ""
    hostname: ""
    configs: [{source: page, mode: 0440}]
    secrets: [token]
    depends_on: {db: {condition: service_healthy}}
    develop: {watch: [{path: web, action: rebuild}]}
    devices: [/dev/fuse]
    dns: 192.0.2.1
    environment: {EMPTY: "", UNSET: , HOME: , OCTAL: 010, BIG: 1e8, FLAG: True, WORD: yes}
    extra_hosts: ["b:192.0.2.2", "a=[::1]"]
    gpus: all
    init: false
    tty: false
    labels: [a=b=c, empty]
    ports: ["${PORT:-8080}:80", "9-10:9-10/UDP", "[::1]:7000-7010:70", 53]
    shm_size: 1.5g
    stop_grace_period: 90s
    ulimits: {nproc: 9, nofile: {soft: 1, hard: 2}}
    volumes:
      - /cache/
      - data:/data:nocopy,ro
      - ~/site:/site:z,rslave
      - {type: tmpfs, target: /run, tmpfs: {size: 1m, mode: 01777}}
  db:
    image: postgres:${TAG:-17}
    healthcheck: {test: pg_isready, interval: 1500ms, retries: "3"}
    networks: [back]
    deploy:
      replicas: 0
      update_config: {parallelism: 0, delay: 0s}
      resources: {limits: {cpus: "0.5", memory: 64M}}
  sidecar:
    image: busybox
    network_mode: service:db
networks: {back: {external: {name: shared}}, unused: }
volumes: {data: }
secrets: {token: {file: ./token}}
configs: {page: {content: "one\n\n  two $$\n"}}
