"""The list of what is wrong now, for `/problems`, the console and `natsfleet status`."""
