"""Sends dead letters back to their origin streams."""
