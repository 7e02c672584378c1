"""Compile the options into the router's configuration."""
