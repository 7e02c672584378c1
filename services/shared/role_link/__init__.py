"""The connection between a role and its node's router."""
