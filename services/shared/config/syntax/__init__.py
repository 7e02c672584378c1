"""The lexer and parser for the nats.conf format."""
