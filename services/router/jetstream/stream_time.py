"""Asks a stream for the time on which the JetStream nodes agree. A router's own clock has no such check."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from natsfleet.router.jetstream.client import JetStreamClient, StoreError
from natsfleet.shared.wire.times import parse_rfc3339_ns


class StreamTime(NamedTuple):
    """If two times are possible, `time_ns` is the later one and `is_doubted` is true."""

    time_ns: int
    is_doubted: bool


class _State(Struct):
    clock_lag: int = 0


class _Info(Struct):
    ts: str
    state: _State


async def read_stream_time(client: JetStreamClient, stream: str) -> StreamTime:
    """Raise StoreError if the stream does not answer."""
    info = await client.read(_Info, f"STREAM.INFO.{stream}")
    try:
        time_ns = parse_rfc3339_ns(info.ts)
    except ValueError as error:
        raise StoreError(f"stream {stream} reports an invalid time: {error}") from None
    return StreamTime(time_ns, is_doubted=info.state.clock_lag != 0)
