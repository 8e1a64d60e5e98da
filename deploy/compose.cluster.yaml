# A three-node demo cluster with Prometheus and Grafana, on one machine:
#   docker load --input mainstay-…-image.tar && docker compose --file compose.cluster.yaml up --detach
# Workers connect to 127.0.0.1:7233, 7234 or 7235. Web UI: http://127.0.0.1:8233. Grafana: http://127.0.0.1:3000.
name: mainstay-cluster

x-node: &node
  image: mainstay:latest
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 1048576

x-settings: &settings
  # No TLS or authentication: only this machine and the containers in this file can reach the nodes.
  MAINSTAY_INSECURE: "true"
  MAINSTAY_PEER_LISTEN: 0.0.0.0:7333
  MAINSTAY_JOIN: a:7333,b:7333,c:7333
  MAINSTAY_BOOTSTRAP_EXPECT: "3"

services:
  a:
    <<: *node
    environment:
      <<: *settings
      MAINSTAY_NODE_NAME: a
      MAINSTAY_ADVERTISE: a
    ports:
      - 127.0.0.1:7233:7233
      - 127.0.0.1:8233:8233
    volumes:
      - a:/data
  b:
    <<: *node
    environment:
      <<: *settings
      MAINSTAY_NODE_NAME: b
      MAINSTAY_ADVERTISE: b
    ports:
      - 127.0.0.1:7234:7233
    volumes:
      - b:/data
  c:
    <<: *node
    environment:
      <<: *settings
      MAINSTAY_NODE_NAME: c
      MAINSTAY_ADVERTISE: c
    ports:
      - 127.0.0.1:7235:7233
    volumes:
      - c:/data

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports:
      - 127.0.0.1:9090:9090
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:12.0.0
    restart: unless-stopped
    environment:
      # Any user of this machine can view the dashboard without logging in.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/mainstay.json
    ports:
      - 127.0.0.1:3000:3000
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/etc/grafana/dashboards:ro

volumes:
  a:
  b:
  c:
  prometheus:
