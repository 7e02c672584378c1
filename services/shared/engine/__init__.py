"""Typed interface to the native engine, `_native`.

Calls work on batches. The control plane passes in rules and sockets, and polls for events.

- `handover`, `rules`: connection settings, permissions, mappings and imports
- `forwarding`, `manual`: the engine with and without a forwarding thread
- `streams`: the JetStream worker thread
- `events`, `stream_events`: what the two threads report
- `mqtt`: MQTT sessions
- `tls`, `layers`: TLS, S2 and WebSocket sessions
- `views`, `explain`: monitoring data and routing explanations
"""
