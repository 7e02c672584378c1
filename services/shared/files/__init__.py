"""Durable files and locked directories."""
