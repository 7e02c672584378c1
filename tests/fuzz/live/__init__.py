"""Sends seeded malformed input to a running node, and checks that neither its roles nor another account notice."""
