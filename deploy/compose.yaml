# Three nodes, scheduled backups, Prometheus and Grafana. See docs/guides/operations/containers.md. In this directory:
#
#   docker compose run --rm --build admin key create  # once
#   docker compose up --detach --wait
#   docker compose run --rm admin bootstrap           # once
name: kvorum

x-settings: &settings
  KVORUM_NODES: >-
    [{name: node1, id: 1, host: node1, client_port: 7101, peer_port: 7201},
    {name: node2, id: 2, host: node2, client_port: 7102, peer_port: 7202},
    {name: node3, id: 3, host: node3, client_port: 7103, peer_port: 7203}]
  KVORUM_WEB_ACCESS: network # the page is published only on this machine's loopback address

x-kvorum: &kvorum
  image: kvorum
  pull_policy: never # the admin service builds it
  environment: *settings
  volumes: ["data:/var/lib/kvorum"] # cluster.key, and one subdirectory for each node
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 20s # time to transfer leadership and flush the state

services:
  node1:
    <<: *kvorum
    command: [node, run, node1]
    ports: ["127.0.0.1:7101:7101", "127.0.0.1:7301:7301"]

  node2:
    <<: *kvorum
    command: [node, run, node2]
    environment: {<<: *settings, KVORUM_HOST_LISTEN_WEB_PORT: "7302"} # for the health check
    ports: ["127.0.0.1:7102:7102", "127.0.0.1:7302:7302"]

  node3:
    <<: *kvorum
    command: [node, run, node3]
    environment: {<<: *settings, KVORUM_HOST_LISTEN_WEB_PORT: "7303"}
    ports: ["127.0.0.1:7103:7103", "127.0.0.1:7303:7303"]

  admin: # runs one kvorum command: docker compose run --rm admin status
    <<: *kvorum
    build: {context: .., dockerfile: deploy/Dockerfile}
    profiles: [admin]
    volumes: ["data:/var/lib/kvorum", "backups:/var/backups/kvorum"]
    healthcheck: {disable: true}
    restart: "no"

  backup:
    <<: *kvorum
    command: [backup, run, /var/backups/kvorum, --keep, "7", --every, 24h]
    volumes: ["data:/var/lib/kvorum:ro", "backups:/var/backups/kvorum"]
    healthcheck: {disable: true}

  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./compose/prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus
    restart: unless-stopped

  grafana:
    image: grafana/grafana:12.1.0
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true" # as a viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/kvorum.json
    volumes:
      - ./compose/grafana-datasource.yaml:/etc/grafana/provisioning/datasources/kvorum.yaml:ro
      - ./compose/grafana-dashboards.yaml:/etc/grafana/provisioning/dashboards/kvorum.yaml:ro
      - ./grafana.json:/etc/grafana/dashboards/kvorum.json:ro
    restart: unless-stopped

volumes:
  data:
  backups:
  prometheus:
