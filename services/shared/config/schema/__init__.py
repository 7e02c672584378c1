"""Validation of each configuration block and its conversion to options."""
