"""Restart, shutdown and signal policy."""
