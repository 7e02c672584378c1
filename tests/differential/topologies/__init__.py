"""Generated topologies, compared between natsfleet and nats-server."""
