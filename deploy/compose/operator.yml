# Operator mode with the full resolver: docker compose -f docker-compose.yml -f deploy/compose/operator.yml up
# Every client needs credentials, so NATS_BIND=0.0.0.0 may publish the ports on all interfaces.
x-operator: &operator
  command: [-c, cluster/operator.conf]
  environment: {NATS_NKEY: "", NATS_CREDS: secrets/system.creds}

services:
  init:
    entrypoint: [natsfleet, init, --operator]
  edge-enrol:
    environment: {NATS_NKEY: "", NATS_CREDS: secrets/system.creds}
  n1:
    <<: *operator
    ports: !override ["${NATS_BIND:-127.0.0.1}:4222:4222", "${NATS_BIND:-127.0.0.1}:7422:7422", "127.0.0.1:8222:8222", "127.0.0.1:8280:8280"]
  n2:
    <<: *operator
    ports: !override ["${NATS_BIND:-127.0.0.1}:4223:4222", "${NATS_BIND:-127.0.0.1}:7423:7422", "127.0.0.1:8223:8222", "127.0.0.1:8281:8280"]
  n3:
    <<: *operator
    ports: !override ["${NATS_BIND:-127.0.0.1}:4224:4222", "${NATS_BIND:-127.0.0.1}:7424:7422", "127.0.0.1:8224:8222", "127.0.0.1:8282:8280"]
