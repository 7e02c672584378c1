"""What only the meta leader does: it changes the stream assignments, and reacts to elections and new nodes."""
