"""Builds the monitoring pages from the state of one router."""
