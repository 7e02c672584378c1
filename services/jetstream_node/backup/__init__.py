"""Stream backup and restore."""
