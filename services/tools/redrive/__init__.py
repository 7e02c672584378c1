"""`natsfleet redrive`: sends dead letters back to their origin streams."""
