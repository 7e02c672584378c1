"""Listeners, TLS and layered streams."""
