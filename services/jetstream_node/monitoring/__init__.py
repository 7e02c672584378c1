"""JetStream monitoring endpoints and health checks."""
