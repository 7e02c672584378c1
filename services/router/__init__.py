"""The router role: authenticates and authorizes connections, and configures the engine that routes their messages."""
