"""The `natsfleet store` command."""
