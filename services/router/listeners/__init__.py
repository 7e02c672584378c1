"""Accepting connections: PROXY protocol, TLS and INFO."""
