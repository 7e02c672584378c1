"""The way of an API request from its arrival to its response: which node answers, in which order, and with which handler."""
