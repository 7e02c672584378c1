"""The last hour of each server's statistics, from the heartbeats that the servers publish anyway."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from msgspec import Struct

from natsfleet.monitor.system.series import HISTORY_S, Series
from natsfleet.monitor.system.views import Statistics
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

SERVERS_MAX: Final = 128
"""A server takes 29 KB."""
_NAME_CHARS_MAX: Final = 256


class Sample(NamedTuple):
    """One heartbeat. Messages and bytes are totals since the server started."""

    time_s: float
    in_msgs: float
    out_msgs: float
    in_bytes: float
    out_bytes: float
    connections: float
    cpu: float
    memory: float
    storage: float


_WIDTH: Final = len(Sample._fields)
_PEAK_COLUMNS: Final = [Sample._fields.index(name) for name in ("connections", "cpu", "memory", "storage")]


class _Sender(Struct, frozen=True):
    name: str


class _Heartbeat(Struct, frozen=True):
    server: _Sender
    statsz: Statistics


class History:
    """Samples by server name, so that they outlast a server's restart. `local_name` is always recorded."""

    def __init__(self) -> None:
        self._samples: dict[str, Series] = {}

    def record(self, heartbeat: bytes, now_s: float, *, local_name: str) -> None:
        """Add a `STATSZ` event. Any user of the system account can send one, so a malformed one is ignored."""
        with suppress(InvalidJsonError, OverflowError):
            event = decode_json(heartbeat, _Heartbeat)
            name, sample = event.server.name[:_NAME_CHARS_MAX], _to_sample(event.statsz, now_s)
            if name not in self._samples:
                self._samples = {key: kept for key, kept in self._samples.items() if kept.last[0] > now_s - HISTORY_S}
                if len(self._samples) >= SERVERS_MAX and name != local_name:
                    return
            self._samples.setdefault(name, Series(_WIDTH, _PEAK_COLUMNS)).add(sample)

    def samples(self, name: str) -> list[Sample]:
        """Return a server's samples, the oldest first."""
        return [Sample(*row) for row in self._samples[name].rows()] if name in self._samples else []

    def last_heard_s(self) -> dict[str, float]:
        return {name: samples.last[0] for name, samples in self._samples.items()}

    def growth(self, *, over_at_least_s: float) -> dict[str, float]:
        """Return how many bytes per second the streams of each server have gained on its disk."""
        ends = {name: (Sample(*each.first), Sample(*each.last)) for name, each in self._samples.items()}
        return {
            name: (last.storage - first.storage) / (last.time_s - first.time_s)
            for name, (first, last) in ends.items()
            if last.time_s - first.time_s >= over_at_least_s
        }


def _to_sample(statistics: Statistics, now_s: float) -> Sample:
    received, sent = statistics.client_received, statistics.client_sent
    stored = statistics.jetstream.stats.storage if statistics.jetstream else 0
    traffic = received.msgs, sent.msgs, received.bytes, sent.bytes
    values = *traffic, statistics.connections, statistics.cpu, statistics.mem, stored
    return Sample(now_s, *(min(max(value, 0), 1 << 64) for value in values))
