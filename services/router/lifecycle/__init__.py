"""Reload, lame duck mode and shutdown."""
