"""Files and notifications that report the node's status."""
