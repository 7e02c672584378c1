"""Libraries shared by all roles."""
