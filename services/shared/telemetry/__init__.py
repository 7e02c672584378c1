"""Log formatting, log targets and version constants."""
