"""A router's last view of the records of all sites."""

from __future__ import annotations

import math
from typing import Final

import trio

from natsfleet.router.edge.records import SiteRecords
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.system.enrolment import SiteRecord

CHECK_INTERVAL_S: Final = 5.0
"""A node that has missed the announcement of a change finds it within this time."""


class RecordView:
    """Reads all records after a change, but only once in each interval. In between, it adds the latest writes.

    Those do not show a purge or a restore, so the next interval reads all records again.
    """

    def __init__(self, records: SiteRecords) -> None:
        self.known: dict[str, SiteRecord] = {}
        self.version: bytes | None = None
        self._records = records
        self._last_seq = 0
        self._is_whole = False
        self._whole_due_s = -math.inf

    async def update(self, version: bytes) -> None:
        """Bring the view to this result of `SiteRecords.read_version`. Raise StoreError."""
        is_whole_due = trio.current_time() >= self._whole_due_s
        if version == self.version:
            if is_whole_due and not self._is_whole:
                await self._read_whole()
        elif is_whole_due or not await self._add_latest():
            await self._read_whole()
        self.version = version

    async def _read_whole(self) -> None:
        due_s = find_next_tick(CHECK_INTERVAL_S)
        known = dict[str, SiteRecord]()
        last_seq = 0
        async for record, seq in self._records.read_all():
            last_seq = seq
            if record is not None:
                known[record.name] = record
        self.known = known
        self._last_seq = last_seq
        self._is_whole = True
        self._whole_due_s = due_s

    async def _add_latest(self) -> bool:
        """Return False if the latest writes do not explain the change, or if one of them is no valid record."""
        self._is_whole = False
        latest = [each async for each in self._records.read_all(after=self._last_seq)]
        for record, seq in latest:
            if record is None:
                return False
            self.known[record.name] = record
            self._last_seq = seq
        return bool(latest)
