# One container per role: docker compose -f docker-compose.yml -f deploy/compose/roles.yml up
# n1 to n3 only hold a node's network namespace and ports, so that each role can restart without the others.
# `--profile http-api` adds a container for each node's HTTP API.
x-network: &network
  entrypoint: [sh, -c, "trap 'exit 0' USR2; sleep infinity & wait", sh]
# A restart of the holder replaces the namespace. Compose then restarts the roles; after `docker restart` they exit by themselves.
x-holder: &holder {condition: service_started, restart: true}
x-n1: &n1
  extends: {file: deploy/compose/nodes.yml, service: n1}
  network_mode: service:n1
  depends_on: {n1: *holder}
x-n2: &n2
  extends: {file: deploy/compose/nodes.yml, service: n2}
  network_mode: service:n2
  depends_on: {n2: *holder}
x-n3: &n3
  extends: {file: deploy/compose/nodes.yml, service: n3}
  network_mode: service:n3
  depends_on: {n3: *holder}

services:
  n1: *network
  n1-router:
    <<: *n1
    entrypoint: [natsfleet, router]
  n1-jetstream:
    <<: *n1
    entrypoint: [natsfleet, jetstream_node]
  n1-monitor:
    <<: *n1
    entrypoint: [natsfleet, monitor]
  n1-http-api:
    <<: *n1
    profiles: [http-api]
    entrypoint: [natsfleet, http_api]
  n2: *network
  n2-router:
    <<: *n2
    entrypoint: [natsfleet, router]
  n2-jetstream:
    <<: *n2
    entrypoint: [natsfleet, jetstream_node]
  n2-monitor:
    <<: *n2
    entrypoint: [natsfleet, monitor]
  n2-http-api:
    <<: *n2
    profiles: [http-api]
    entrypoint: [natsfleet, http_api]
  n3: *network
  n3-router:
    <<: *n3
    entrypoint: [natsfleet, router]
  n3-jetstream:
    <<: *n3
    entrypoint: [natsfleet, jetstream_node]
  n3-monitor:
    <<: *n3
    entrypoint: [natsfleet, monitor]
  n3-http-api:
    <<: *n3
    profiles: [http-api]
    entrypoint: [natsfleet, http_api]
