"""The router's routes and gateways."""
