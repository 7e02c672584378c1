"""What two natsfleet servers agree on for a leafnode connection, beyond the protocol of nats-server."""

from __future__ import annotations

from msgspec import Struct


class LeafExtensions(Struct, frozen=True, kw_only=True):
    """What a leafnode asks for in its CONNECT. The defaults describe a nats-server."""

    extends_jetstream: bool = False
    """Sent on the system account's connection: the leafnode asks to use the hub's streams."""
    sends_status: bool = False
    takes_settings: bool = False
    announces_streams: bool = False
    """Both ends tell each other which subjects their streams store."""
    waits_for_streams: bool = False
    """The leafnode keeps its MQTT sessions at the hub, and asks which subjects the hub's streams store."""
    returns_deliveries: bool = False
    """Both ends mark the copies of a delivery with their shares, and report those that reach nobody."""
    confirms_interest: bool = False
    """The hub confirms on request that it has sent all the interest that it and its peers have."""
    payload_limit_bytes: int = 0
    """The largest message that the leafnode accepts."""
