"""JetStream cluster diagnostics: quorum, safe-to-stop checks and stalled consumers."""
