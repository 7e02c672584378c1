"""Cost grows linearly with the length of every list that a user controls."""
