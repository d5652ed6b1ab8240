services:
  web:
    build: .
    init: true
    ports: ["127.0.0.1:8001:80"]
    develop:
      watch:
        - {path: site, action: sync, target: /www, initial_sync: true}
        - {path: Dockerfile, action: rebuild}
