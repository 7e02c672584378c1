"""The meta group's state machine and its bootstrap, identity and placement rules."""
