"""What the console reads and does as a NATS user who has logged in."""
