"""Seeded fuzzing of the parsers that are written in Python."""
