"""The program behind `natsfleet store`."""
