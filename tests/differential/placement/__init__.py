"""Generated cluster operations, on natsfleet and on nats-server (see README.md)."""
