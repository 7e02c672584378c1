"""Account numbering and account updates from the resolver."""
