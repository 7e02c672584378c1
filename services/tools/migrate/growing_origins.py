"""Keeps a moved mirror or source from being ahead of its moved origin.

A frozen stream still gains messages through its own sources and schedules. If its reader moved with some that it moved
without, it would store those again on the target, and the reader would have them twice.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from typing import Generic, TypeVar

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.migrate.journal import StreamRecord
from natsfleet.tools.migrate.migration import Migration
from natsfleet.tools.migrate.origins import list_origins
from natsfleet.tools.migrate.way_back import WayBack

_Move = TypeVar("_Move", Migration, WayBack)


@dataclass(frozen=True)
class _Stream(Generic[_Move]):
    move: _Move
    name: str

    @property
    def record(self) -> StreamRecord:
        return self.move.pending[self.name]

    @property
    def keeps_read_messages(self) -> bool:
        """Another retention removes the messages that its readers take, so it must be captured before them."""
        return bool(self.record.config["retention"] == "limits")

    @property
    def may_grow(self) -> bool:
        settings = ("mirror", "sources", "allow_msg_schedules", "subject_delete_marker_ttl")
        return any(self.record.config.get(setting) for setting in settings)

    async def has_grown(self) -> bool:
        info = await self.move.source.stream(self.name)
        return info.state.last_seq != self.record.at_cutover.last_seq

    def describe_growth(self, reader: str) -> str:
        return (
            f"stream {self.name} still gains messages, which {reader} would get twice; "
            "stop what feeds its sources and schedules, and run the command again"
        )


async def catch_up_origins(migrations: Sequence[Migration]) -> None:
    """Finish each origin again that has grown, after all that read it. Call once all streams have been finished.

    Raise CommandError for one with which that would lose or repeat messages.
    """
    readers = _find_readers(migrations)
    has_cycle = False
    try:
        order = list(TopologicalSorter(readers).static_order())
    except CycleError:
        order = list(readers)
        has_cycle = True
    for stream in order:
        if stream not in readers or not await stream.has_grown():
            continue
        if not stream.keeps_read_messages or has_cycle:
            raise CommandError(stream.describe_growth(readers[stream][0].name))
        await stream.move.finish_stream(stream.name, stream.record)


class ReturningOrigins:
    """Orders the snapshots of the way back. nats-server would take an origin that is restored twice for a new one."""

    def __init__(self, ways: Sequence[WayBack]) -> None:
        self._readers = _find_readers(ways)
        self._saved_after_readers: set[_Stream[WayBack]] = set()

    async def save_readers(self) -> None:
        """Take the snapshots that must precede that of a growing origin. Call before any stream is finished."""
        growing = [origin for origin in self._readers if origin.may_grow and origin.keeps_read_messages]
        predecessors: dict[_Stream[WayBack], list[_Stream[WayBack]]] = {}
        early = [reader for origin in growing for reader in self._readers[origin]]
        while early:
            stream = early.pop()
            if stream not in predecessors:
                predecessors[stream] = self._list_predecessors(stream)
                early += predecessors[stream]
        try:
            order = list(TopologicalSorter(predecessors).static_order())
        except CycleError:
            return
        for stream in order:
            await stream.move.save_early(stream.name)
        self._saved_after_readers = set(growing)

    def _list_predecessors(self, stream: _Stream[WayBack]) -> list[_Stream[WayBack]]:
        origins = [origin for origin, readers in self._readers.items() if stream in readers]
        found = [origin for origin in origins if not origin.keeps_read_messages]
        if stream.may_grow and stream.keeps_read_messages:
            found += self._readers.get(stream, [])
        return found

    async def check(self) -> None:
        """Raise CommandError if a reader may be ahead of its origin. Call once all streams have been finished."""
        for origin, readers in self._readers.items():
            if origin not in self._saved_after_readers and await origin.has_grown():
                raise CommandError(origin.describe_growth(readers[0].name))


def _find_readers(moves: Sequence[_Move]) -> dict[_Stream[_Move], list[_Stream[_Move]]]:
    """Return the streams that each origin is read by. An external origin may be the stream of its name in any account."""
    readers: dict[_Stream[_Move], list[_Stream[_Move]]] = {}
    for move in moves:
        for name, record in move.pending.items():
            for origin in list_origins(record.config):
                others = [other for other in moves if other is not move]
                for owner in others if origin.api else [move]:
                    if origin.name in owner.pending:
                        readers.setdefault(_Stream(owner, origin.name), []).append(_Stream(move, name))
    return readers
