"""Gateways between clusters: handshake, gossip and connection management."""
