services:
  web:
    image: ${IMAGE:?pipeline.sh sets the image}
    init: true
    ports: ["8004:8000"]
    healthcheck: {test: "wget -q --spider http://127.0.0.1:8000/requirements.txt", interval: 1s}
    deploy:
      replicas: 2
      update_config: {order: start-first, monitor: 1s, failure_action: rollback}
