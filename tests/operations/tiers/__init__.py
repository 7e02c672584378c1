"""Tiered streams on real servers."""
