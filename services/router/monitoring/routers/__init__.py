"""Presents the several routers of a node as one server."""
