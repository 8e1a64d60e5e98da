# One server with a persistent volume, reachable from this machine only:
#   docker load --input mainstay-…-image.tar && docker compose up --detach
# Workers connect to 127.0.0.1:7233, browsers to http://127.0.0.1:8233.
name: mainstay

services:
  mainstay:
    image: mainstay:latest
    environment:
      # No TLS or authentication: the ports below are published on the loopback address only.
      MAINSTAY_INSECURE: "true"
    ports:
      - 127.0.0.1:7233:7233
      - 127.0.0.1:8233:8233
      - 127.0.0.1:9233:9233
    volumes:
      - data:/data
    restart: unless-stopped
    stop_grace_period: 30s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits:
      nofile: 1048576

volumes:
  data:
