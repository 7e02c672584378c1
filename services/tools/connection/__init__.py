"""The NATS connection of every operator tool, with the conventions of the `nats` CLI."""
