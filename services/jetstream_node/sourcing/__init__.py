"""Mirrors and sources: streams that copy messages from other streams."""
