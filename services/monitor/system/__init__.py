"""The monitor's requests over the system account."""
