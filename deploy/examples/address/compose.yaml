services:
  keepalived:
    image: keepalived
    build: .
    command: sh /start.sh
    configs: [{source: start, target: /start.sh}]
    networks: [host]
    cap_add: [NET_ADMIN, NET_RAW]
    environment:
      ADDRESS: ${ADDRESS:?name the address that fails over}
      ROUTER_ID: ${ROUTER_ID:?choose a number from 1 to 255 that nothing else on this network uses for VRRP}
      INTERFACE: ${INTERFACE:?name the interface that carries the address, as `ip address` shows it}
    deploy:
      mode: global
      # With 'swarm update --route-nodes', use its constraint here.
      placement: {constraints: [node.labels.edge == yes]}
      restart_policy: {delay: 1s}
      update_config: {monitor: 1s}

  # The site. Its port 8003 tells which node a client has reached.
  web:
    image: busybox:1.37
    command: sh -c 'echo "$$NODE" >/tmp/index.html; exec httpd -f -h /tmp'
    init: true
    environment:
      NODE: "{{.Node.Hostname}}"
    ports: [{target: 80, published: 8003, mode: host}]
    deploy:
      mode: global
      labels: {shoal.route: "http://shop.test:80"}

configs:
  start: {file: start.sh}

networks:
  host: {external: true}
