"""Clients change streams during faults, and a checker explains every missing message from what they sent and saw."""
