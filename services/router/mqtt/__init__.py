"""MQTT sessions: their streams, records, consumers, take-over and expiry. The engine handles the messages (ADR-0043)."""
