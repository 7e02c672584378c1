"""Configuration reload across roles."""
