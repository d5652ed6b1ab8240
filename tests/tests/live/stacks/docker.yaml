# The keys that `docker stack deploy` applies. Most of them are in services without tasks, because only their specs count.
services:
  web:
    image: page:1
    command: sh -c 'echo "hello $$WHO"; exec sleep 600'
    env_file: web.env
    environment: ["WHO=${WHO:-world}"]
    ports: ["8080:80"]
    secrets: [key]
    configs: [page]
    volumes: ["data:/data"]
    stop_signal: SIGKILL
    deploy:
      labels: {shoal.volume-share: per-node}
      update_config: {monitor: 100ms}
  full:
    image: page:1
    entrypoint: /bin/sh -c
    command: ["sleep 600"]
    cap_add: [sys_time, NET_ADMIN]
    cap_drop: [chown, all]
    configs:
      - {source: page, target: /www/index.html, uid: "1", gid: "2", mode: 0440}
    secrets:
      - {source: key, target: /run/secrets/key}
      - {source: named, target: other}
    depends_on: [web]
    dns: 127.0.0.53
    dns_search: [b.test, a.test]
    environment: {A: 1, A1: "two words", EMPTY: "", UNSET: null}
    extra_hosts: ["b:127.0.0.3", "a:::1"]
    healthcheck: {test: exit 0, interval: 1m30s, timeout: 2s, retries: 4, start_period: 1s, start_interval: 500ms}
    hostname: "full-{{.Task.Slot}}"
    init: true
    labels: [tier=back, bare]
    logging: {driver: json-file, options: {max-size: 1m}}
    networks:
      default:
      back: {aliases: [zeta, alpha]}
    ports: ["9001-9002:91-92", "9000:90/udp", "93", {target: 94, published: 9004, mode: host}, "9005-9006:95"]
    read_only: true
    restart: always
    stdin_open: true
    stop_grace_period: 3s
    sysctls: {net.core.somaxconn: 1024}
    tty: true
    ulimits: {nproc: 100, nofile: {soft: 10, hard: 20}}
    user: web
    volumes:
      - ./page:/page:ro
      - /tmp/:/host/:rslave
      - /anonymous
      - outer:/outer/
      - {type: volume, source: memory, target: /memory, volume: {nocopy: true}}
      - {type: tmpfs, target: /tmp, tmpfs: {size: 4096}}
    working_dir: /www
    deploy:
      replicas: 0
      labels: {team: a}
      placement:
        constraints: [node.role == manager]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 2
      resources:
        limits: {cpus: "0.29", memory: 1.5G, pids: 50}
        reservations:
          cpus: "0.1"
          memory: 20M
          generic_resources: [{discrete_resource_spec: {kind: licence, value: 1}}]
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 2, window: 1m}
      update_config: {delay: 1s, failure_action: rollback, monitor: 100ms, max_failure_ratio: 0.3, order: start-first}
      rollback_config: {parallelism: 0}
  agent:
    image: page:1
    healthcheck: {disable: true}
    networks: [host]
    restart: on-failure:3
    deploy: {replicas: 0, endpoint_mode: dnsrr}
networks:
  back:
    attachable: true
    internal: true
    labels: {team: a}
    ipam: {config: [{subnet: 10.77.0.0/24}]}
  host: {external: true}
  unused:
volumes:
  data:
  memory: {name: shared, driver: local, driver_opts: {type: tmpfs, device: tmpfs}, labels: {team: a}}
  outer: {external: true}
secrets:
  key: {file: key}
  named: {file: key, name: another, labels: {team: a}}
configs:
  page: {file: page, template_driver: golang}
  unused: {file: page}
