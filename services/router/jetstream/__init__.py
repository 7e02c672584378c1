"""The router as a client of JetStream, for the state that it keeps in streams."""
