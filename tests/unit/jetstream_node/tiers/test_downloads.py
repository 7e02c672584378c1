"""Gets for adjacent parts of an object share a request to the store."""

import itertools
import os
from types import SimpleNamespace

import pytest

from natsfleet.jetstream_node.tiers.cache import Fetch, Part, PartCache
from natsfleet.jetstream_node.tiers.devices import NodeDisk
from natsfleet.jetstream_node.tiers.downloads import DOWNLOAD_BYTES_MAX, Get, answer_gets, group_adjacent


def make_get(offset, length=2, *, name="a", tier="cold", skips_cache=False):
    request = SimpleNamespace(tier=tier, name=name, group=1, offset=offset, length=length, skips_cache=skips_cache)
    return Get(request, Fetch(Part(name, offset, length)))


class FakeTier:
    """It has a real cache, and one object."""

    def __init__(self, cache):
        self.cache = cache
        self.content = b"aabbccdd"
        self.requested = []

    async def get_part(self, part, *, account):
        self.requested.append((part.offset, part.size))
        return self.content and self.content[part.offset : part.offset + part.size]

    async def answer(self, gets):
        answers = {}
        await answer_gets(self, gets, account="A", answer=lambda request, data: answers.update({request.offset: data}))
        return answers


@pytest.fixture
async def tier(tmp_path, monkeypatch):
    monkeypatch.setattr("natsfleet.jetstream_node.tiers.devices.SPARE_BYTES_MAX", 0)
    disk = NodeDisk(str(tmp_path), is_encrypted=False, random_bytes=os.urandom)
    await disk.empty_cache()
    return FakeTier(PartCache(disk, itertools.count(), bytes_max=1 << 20))


def test_group_ends_at_a_gap_another_object_or_its_size():
    adjacent = [make_get(0), make_get(2)]
    alone = [make_get(6), make_get(8, DOWNLOAD_BYTES_MAX), make_get(4, name="b"), make_get(6, name="b", tier="deep")]
    assert group_adjacent(reversed(adjacent + alone)) == [adjacent, *([get] for get in alone)]


async def test_only_the_parts_that_the_cache_lacks_are_requested(tier):
    assert await tier.answer([make_get(2)]) == {2: b"bb"}
    everything = {0: b"aa", 2: b"bb", 4: b"cc", 6: b"dd"}
    for _ in range(2):
        assert await tier.answer([make_get(offset) for offset in everything]) == everything
    assert tier.requested == [(2, 2), (0, 2), (4, 4)]


async def test_short_or_missing_object_is_not_cached(tier):
    gets = [make_get(0), make_get(2), make_get(4)]
    tier.content = b"aab"
    assert await tier.answer(gets) == {0: b"aa", 2: b"b", 4: b""}
    tier.content = None
    assert await tier.answer(gets) == {0: b"aa", 2: None, 4: None}
    assert await tier.answer([make_get(0, skips_cache=True)]) == {0: None}
