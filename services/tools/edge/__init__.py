"""`natsfleet edge`: enrols edge sites at a hub, and sets a site up."""
