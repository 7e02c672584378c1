"""Explains permission decisions and the delivery of a message."""
