"""Compares what waiting clients see of stops, crashes and other events on natsfleet and on nats-server."""
