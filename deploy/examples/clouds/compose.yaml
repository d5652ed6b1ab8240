services:
  web:
    image: busybox:1.37
    command: sh -c 'echo "served by $$NODE" >/tmp/index.html; exec httpd -f -h /tmp'
    init: true
    environment:
      NODE: "{{.Node.Hostname}}"
    ports: ["8002:80"]
    deploy:
      replicas: 12
      placement:
        preferences:
          - spread: node.labels.zone
      update_config: {parallelism: 2, order: start-first, monitor: 1s}
