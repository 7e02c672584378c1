"""Every event and monitoring endpoint against routers that are large in one respect, beside nats-server."""
