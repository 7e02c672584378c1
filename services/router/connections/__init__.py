"""State of open and recently closed client connections."""
