"""The router's connections to the other processes of its node."""
