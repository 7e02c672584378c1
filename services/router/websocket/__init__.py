"""The WebSocket HTTP upgrade and listener URLs. The engine handles framing."""
