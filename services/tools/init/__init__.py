"""`natsfleet init`: generates the secrets that the configurations in `deploy/cluster` and `deploy/edge` include."""
