"""Conversion of account JWTs to account options."""
