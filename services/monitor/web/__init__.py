"""The HTTP server and its responses."""
