"""Requests between JetStream nodes."""
