"""Every JetStream operation against streams that are large in one respect, beside nats-server."""
