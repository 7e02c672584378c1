"""Log output and the startup banner."""
