"""Command-line flags that override the configuration file."""
