"""Listeners, TLS, layered streams, and requests over NATS and to JetStream."""
