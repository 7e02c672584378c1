"""Questions about the JetStream cluster as a whole: quorum, safe stops and stalled consumers."""
