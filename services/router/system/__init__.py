"""System account events and requests."""
