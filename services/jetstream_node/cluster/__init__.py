"""JetStream cluster membership, peer liveness and leader tracking."""
