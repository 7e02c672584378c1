"""Compares the HTTP API with a plain Starlette application that uses nats-py."""
