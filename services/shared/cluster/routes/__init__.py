"""Routes within a cluster: handshake, pooling, gossip and connection management."""
