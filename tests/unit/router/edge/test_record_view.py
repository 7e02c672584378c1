"""A router follows a burst of enrolments without reading every record each time, and still notices any other change."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from natsfleet.router.edge.record_view import CHECK_INTERVAL_S, RecordView
from natsfleet.router.edge.records import StoredSite
from natsfleet.shared.system.enrolment import SiteRecord


class Records:
    def __init__(self, *names: str) -> None:
        self.stored = [StoredSite(SiteRecord(name=name), seq) for seq, name in enumerate(names, 1)]
        self.reads = 0

    async def read_all(self, *, after: int = 0) -> AsyncIterator[StoredSite]:
        for each in self.stored:
            if each.seq > after:
                self.reads += 1
                yield each


async def test_burst_of_writes_reads_each_record_once(autojump_clock):
    records = Records()
    view = RecordView(records)
    for seq in range(1, 101):
        records.stored.append(StoredSite(SiteRecord(name=f"s{seq}"), seq))
        await view.update(b"%d" % seq)
    assert (len(view.known), records.reads) == (100, 100)


async def test_removal_behind_a_later_write_is_found_by_the_next_check(autojump_clock):
    records = Records("a", "b")
    view = RecordView(records)
    await view.update(b"2")
    records.stored = [records.stored[1], StoredSite(SiteRecord(name="c"), 3)]
    await view.update(b"3")
    for _ in range(2):
        autojump_clock.jump(CHECK_INTERVAL_S)
        await view.update(b"3")
        assert (sorted(view.known), records.reads) == (["b", "c"], 5)


@pytest.mark.parametrize("later", [[], [StoredSite(None, 3)]], ids=["restore", "invalid record"])
async def test_change_that_is_no_valid_write_is_found_at_once(autojump_clock, later):
    records = Records("a", "b")
    view = RecordView(records)
    await view.update(b"before")
    records.stored = [records.stored[0], *later]
    await view.update(b"after")
    assert list(view.known) == ["a"]
