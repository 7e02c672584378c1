"""Chooses the streams of an account that move."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.wire.go_json.fields import JsonObject

MQTT_PREFIX: Final = "$MQTT_"
MQTT_RETAINED: Final = "$MQTT_rmsgs"
NATS_SERVER_SESSIONS: Final = "$MQTT_sess"
NATSFLEET_SESSIONS: Final = "$MQTT_sessions"


class Settings(NamedTuple):
    """Command-line settings. An empty `streams` selects all streams."""

    state_file: Path
    streams: list[str]
    replicas: int | None
    drop_placement: bool
    leaves_mqtt_messages: bool

    def adapt(self, config: JsonObject) -> JsonObject:
        """Return a stream's configuration with the replica count and placement that the copy gets."""
        return adapt_config(config, replicas=self.replicas, drop_placement=self.drop_placement)


def adapt_config(config: JsonObject, *, replicas: int | None, drop_placement: bool) -> JsonObject:
    """Return a stream's configuration with another replica count, or without its placement."""
    kept = {key: value for key, value in config.items() if key != "placement" or not drop_placement}
    return kept | {"num_replicas": replicas or config["num_replicas"]}


def list_session_streams(names: Collection[str], *, is_return: bool = False) -> list[str]:
    """Return the streams of MQTT sessions that the other server cannot use. Retained messages are not among them."""
    if not is_return and NATSFLEET_SESSIONS in names and NATS_SERVER_SESSIONS not in names:
        return []
    return sorted(name for name in names if name.startswith(MQTT_PREFIX) and name != MQTT_RETAINED)


async def select_streams(js: JetStream, chosen: Sequence[str], *, is_return: bool = False) -> list[StreamInfo]:
    """Fetch the chosen streams, or all that can move.

    Origins come first: a message that leaves a work queue during the copy is then found in the sourcing stream.
    """
    if not chosen:
        names = await js.names("STREAM.NAMES")
        sessions = list_session_streams(names, is_return=is_return)
        chosen = [name for name in names if name not in sessions]
    return sorted([await js.stream(name) for name in chosen], key=lambda stream: stream.has_origin)
