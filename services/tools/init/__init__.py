"""`natsfleet init`: generates the secrets that the configurations in `deploy/cluster` include."""
