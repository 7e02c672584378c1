"""Failures that must stay within one connection, request or record."""
