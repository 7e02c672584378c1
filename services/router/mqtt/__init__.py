"""MQTT sessions: their streams, records, consumers, take-over and expiry. The engine handles the messages.

See `docs/design/messages.md#mqtt`.
"""
