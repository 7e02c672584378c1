"""`natsfleet container`, which the entry point of the image runs in order to start the server."""
