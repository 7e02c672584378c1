"""Compile account imports, JetStream domain mappings and permissions into the engine's tables."""
