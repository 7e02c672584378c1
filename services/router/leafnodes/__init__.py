"""Leafnode connections, both accepted and solicited."""
