"""Comparison of old and new options on a configuration reload."""
