"""Keeps a migrated mirror or source from being ahead of its migrated origin.

A frozen stream still gains messages through its own sources and schedules. If its reader moved with some that it moved
without, it would store those again on the target, and the reader would have them twice.
"""

from __future__ import annotations

from collections.abc import Sequence
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.migrate.migration import Migration
from natsfleet.tools.migrate.origins import list_origins


class _Stream(NamedTuple):
    migration: Migration
    name: str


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
        if stream not in readers:
            continue
        record = stream.migration.pending[stream.name]
        info = await stream.migration.source.stream(stream.name)
        if info.state.last_seq == record.at_cutover.last_seq:
            continue
        # Another retention has removed the messages that the readers took after they were finished.
        if record.config["retention"] != "limits" or has_cycle:
            raise CommandError(
                f"stream {stream.name} still gains messages, which {readers[stream][0].name} would get twice; "
                "stop what feeds its sources and schedules, and run the command again"
            )
        await stream.migration.finish_stream(stream.name, record)


def _find_readers(migrations: Sequence[Migration]) -> dict[_Stream, list[_Stream]]:
    """Return the streams that each origin is read by. An external origin may be the stream of its name in any account."""
    readers: dict[_Stream, list[_Stream]] = {}
    for migration in migrations:
        for name, record in migration.pending.items():
            for origin in list_origins(record.config):
                others = [other for other in migrations if other is not migration]
                for owner in others if origin.api else [migration]:
                    if origin.name in owner.pending:
                        readers.setdefault(_Stream(owner, origin.name), []).append(_Stream(migration, name))
    return readers
