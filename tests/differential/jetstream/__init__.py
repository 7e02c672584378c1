"""A stateful differential test of JetStream against nats-server. README.md in this directory describes it."""
