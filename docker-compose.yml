# Three JetStream nodes (docs/howto/run-a-cluster.md).
#
#   docker compose up                      clients need no credentials; ports on loopback only
#   NATS_TOKEN=secret docker compose up    clients need the token; client ports on all interfaces
#   docker compose --profile monitoring --profile edge up
#
# deploy/compose has the nodes' settings, and override files for operator mode, for one container per role and for MQTT.
# Your own settings and certificates go into ./local (docs/howto/production.md).
services:
  # Generates the secrets on the first start.
  init:
    extends: {file: deploy/compose/nodes.yml, service: container}
    build:
      context: .
      dockerfile: deploy/Dockerfile
      args: [BUILDER_IMAGE, RUNTIME_IMAGE]
    entrypoint: [natsfleet, init]
    command:
      - .
      - --routes=n1:6222,n2:6222,n3:6222
      - --leafnodes=n1:7422,n2:7422,n3:7422
      - --host=${NATS_HOST:-127.0.0.1}
    healthcheck: {disable: true}
    volumes: ["secrets:/etc/natsfleet/secrets"]

  n1:
    extends: {file: "deploy/compose/ports${NATS_TOKEN:+-token}.yml", service: n1}
    depends_on: {init: {condition: service_completed_successfully}}
  n2:
    extends: {file: "deploy/compose/ports${NATS_TOKEN:+-token}.yml", service: n2}
    depends_on: {init: {condition: service_completed_successfully}}
  n3:
    extends: {file: "deploy/compose/ports${NATS_TOKEN:+-token}.yml", service: n3}
    depends_on: {init: {condition: service_completed_successfully}}

  # Runs a command beside n1: docker compose run --rm --no-deps tools backup /backups/nats --all-accounts --local --verify
  tools:
    profiles: [tools]
    extends: {file: deploy/compose/nodes.yml, service: container}
    entrypoint: [natsfleet]
    network_mode: service:n1
    healthcheck: {disable: true}
    volumes: ["n1:/var/lib/natsfleet:ro", "./local:/etc/natsfleet/local:ro", "./backups:/backups"]

  # Adds the site `edge` at the hub and sets up its volume, unless it has joined before.
  edge-enrol:
    profiles: [edge]
    extends: {file: deploy/compose/nodes.yml, service: container}
    depends_on:
      n1: {condition: service_healthy}
      n2: {condition: service_healthy}
      n3: {condition: service_healthy}
    entrypoint: [sh, -ec]
    command:
      - |
        test ! -e /var/lib/natsfleet/join.token || exit 0
        join=$$(natsfleet edge add edge --hub n1:7422,n2:7422,n3:7422)
        $$join --no-start
    environment: {NATS_URL: "n1:4222", NATS_NKEY: secrets/system.nk}
    healthcheck: {disable: true}
    volumes: ["edge:/var/lib/natsfleet", "secrets:/etc/natsfleet/secrets:ro"]
  edge:
    profiles: [edge]
    extends: {file: deploy/compose/nodes.yml, service: server}
    depends_on: {edge-enrol: {condition: service_completed_successfully}}
    command: [natsfleet, edge, join]
    environment: {NATSFLEET_CONFIG_DIR: site}
    ports: ["127.0.0.1:4225:4222", "127.0.0.1:8225:8222"]
    # The site reads the drop-in files of the subdirectory with its name, and those name other files as local/edge/FILE.
    volumes:
      - edge:/var/lib/natsfleet
      - ./local/edge:/etc/natsfleet/site/edge:ro
      - ./local/edge:/etc/natsfleet/local/edge:ro

  prometheus:
    profiles: [monitoring]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./deploy/prometheus:/etc/prometheus:ro", "prometheus:/prometheus"]
    restart: unless-stopped
  grafana:
    profiles: [monitoring]
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/natsfleet.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./deploy/grafana/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ./deploy/grafana/datasources:/etc/grafana/provisioning/datasources:ro
    restart: unless-stopped

volumes:
  n1:
  n2:
  n3:
  secrets:
  edge:
  prometheus:
