"""Consumer configuration and its validation. No I/O."""
