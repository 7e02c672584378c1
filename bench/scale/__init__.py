"""How costs grow with the number of streams and consumers."""
