"""Messaging over the role link to the router."""
