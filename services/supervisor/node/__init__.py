"""Planning of a node's roles and listeners."""
