"""Finds out who has sent an HTTP request, for the router to decide its login."""
