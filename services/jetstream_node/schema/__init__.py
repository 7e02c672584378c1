"""Decoding of API requests, and API errors."""
