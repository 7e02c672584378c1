# Published ports without NATS_TOKEN: loopback only.
# The variables offer the console's login, and give its link the right port. Remove them if you publish port 8222 or 8280 on another interface.
services:
  n1:
    extends: {file: nodes.yml, service: n1}
    ports: ["127.0.0.1:4222:4222", "127.0.0.1:7422:7422", "127.0.0.1:8222:8222", "127.0.0.1:8280:8280"]
    environment: {NATSFLEET_PUBLISHED_ON_LOOPBACK: "1", NATSFLEET_PUBLISHED_MONITOR_PORT: "8222"}
  n2:
    extends: {file: nodes.yml, service: n2}
    ports: ["127.0.0.1:4223:4222", "127.0.0.1:7423:7422", "127.0.0.1:8223:8222", "127.0.0.1:8281:8280"]
    environment: {NATSFLEET_PUBLISHED_ON_LOOPBACK: "1", NATSFLEET_PUBLISHED_MONITOR_PORT: "8223"}
  n3:
    extends: {file: nodes.yml, service: n3}
    ports: ["127.0.0.1:4224:4222", "127.0.0.1:7424:7422", "127.0.0.1:8224:8222", "127.0.0.1:8282:8280"]
    environment: {NATSFLEET_PUBLISHED_ON_LOOPBACK: "1", NATSFLEET_PUBLISHED_MONITOR_PORT: "8224"}
