"""Starting and tracking role processes."""
