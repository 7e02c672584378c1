# Base services for a node's containers, whether they run all roles or one.
services:
  container:
    image: natsfleet
    pull_policy: never
    working_dir: /etc/natsfleet
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
  server:
    extends: container
    environment:
      NATS_TOKEN: ${NATS_TOKEN:-}
      CLIENT_LISTEN: 0.0.0.0:4222
      MONITOR_LISTEN: 0.0.0.0:8222
      DATA_DIR: /var/lib/natsfleet
    # Healthy means that every replica on the node is caught up with a leader.
    healthcheck:
      test: [CMD, natsfleet, health]
      interval: 5s
      timeout: 5s
      start_period: 60s
      retries: 3
    # Lame duck mode moves leaders and clients away before the node exits.
    stop_signal: SIGUSR2
    stop_grace_period: 45s
    restart: unless-stopped
  node:
    extends: server
    command: [-c, "cluster/node${NATS_TOKEN:+-token}.conf"]
    environment:
      CLUSTER_LISTEN: 0.0.0.0:6222
      LEAFNODE_LISTEN: 0.0.0.0:7422
      NATS_NKEY: secrets/system.nk
      NATSFLEET_HUB: ${NATS_HOST:-127.0.0.1}:7422,${NATS_HOST:-127.0.0.1}:7423,${NATS_HOST:-127.0.0.1}:7424
      NATSFLEET_CONFIG_DIR: local
      NATSFLEET_HTTP_API: 0.0.0.0:8280
    volumes: ["secrets:/etc/natsfleet/secrets:ro", "../../local:/etc/natsfleet/local:ro"]
  n1:
    extends: node
    labels: {natsfleet.node: n1}
    environment: {NODE_NAME: n1, CLIENT_ADVERTISE: '"${NATS_HOST:-127.0.0.1}:4222"'}
    volumes: ["n1:/var/lib/natsfleet"]
  n2:
    extends: node
    labels: {natsfleet.node: n2}
    environment: {NODE_NAME: n2, CLIENT_ADVERTISE: '"${NATS_HOST:-127.0.0.1}:4223"'}
    volumes: ["n2:/var/lib/natsfleet"]
  n3:
    extends: node
    labels: {natsfleet.node: n3}
    environment: {NODE_NAME: n3, CLIENT_ADVERTISE: '"${NATS_HOST:-127.0.0.1}:4224"'}
    volumes: ["n3:/var/lib/natsfleet"]
