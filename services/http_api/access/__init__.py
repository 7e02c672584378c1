"""Decides who a caller is, and keeps its connection to the router."""
