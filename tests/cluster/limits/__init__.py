"""Rate limits and connections per user."""
