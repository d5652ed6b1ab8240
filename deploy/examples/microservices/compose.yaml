services:
  proxy:
    image: traefik:v3.7
    command:
      - --entrypoints.web.address=:80
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.refreshseconds=1
      - --providers.providersthrottleduration=100ms
      - --global.checknewversion=false
    ports: ["8003:80"]
    # Traefik reads the services' labels from a manager. The socket gives it all rights in the cluster.
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    deploy:
      placement:
        constraints: [node.role == manager]
      update_config: {monitor: 1s}

  catalog:
    build: service
    init: true
    environment: {NAME: catalog, VERSION: v1}
    deploy:
      replicas: 4
      labels:
        shoal.update-canary: "1"
        traefik.enable: "true"
        traefik.http.routers.catalog.rule: Host(`catalog`)
        traefik.http.services.catalog.loadbalancer.server.port: "80"
      update_config: {order: start-first, parallelism: 3, monitor: 1s, failure_action: rollback}
      rollback_config: {order: start-first, monitor: 1s}

  orders:
    build: service
    init: true
    environment: {NAME: orders, VERSION: v1}
    deploy:
      labels:
        traefik.enable: "true"
        traefik.http.routers.orders.rule: Host(`orders`)
        traefik.http.services.orders.loadbalancer.server.port: "80"
      update_config: {order: start-first, monitor: 1s}
