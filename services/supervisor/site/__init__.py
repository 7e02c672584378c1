"""What the supervisor of an enrolled site does for its hub: it tries settings, and keeps the latest log lines."""
