"""The natsfleet control plane: one package per role, with common libraries in `shared`."""
