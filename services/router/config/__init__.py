"""The router's active configuration."""
