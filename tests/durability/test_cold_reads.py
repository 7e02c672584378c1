"""Consumers that read blocks which are not in the page cache."""

import os

import pytest

from tests.kit.jetstream_clusters import JetStreamCluster

# A tmpfs cannot drop a file from the page cache.
pytestmark = pytest.mark.disk

MESSAGES = 96
"""Enough to fill two blocks of a stream with `MAX_BYTES`."""
MAX_BYTES = 16 << 20


def payload(number):
    return b"%08d" % number * 12_000


def evict(store):
    blocks = [*store.rglob("*.blk"), *store.rglob("*.s2")]
    assert len(blocks) > 2
    for path in blocks:
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return blocks


async def fill_and_stop(cluster, jetstream="", **config):
    await cluster.start(jetstream=jetstream).wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("OLD", max_bytes=MAX_BYTES, **config)
        for number in range(MESSAGES):
            assert (await js.publish(f"OLD.{number % 8}", payload(number)))["seq"] == number + 1
    await cluster.stop("n1")


@pytest.mark.parametrize(
    ("jetstream", "compression"), [("", "none"), ("", "s2"), ("key: secret", "none")], ids=["plain", "s2", "encrypted"]
)
async def test_no_wait_pull_gets_a_cold_backlog_in_order(fleet, jetstream, compression):
    cluster = JetStreamCluster(fleet, 1)
    await fill_and_stop(cluster, jetstream, compression=compression)
    await cluster.start(jetstream=jetstream).wait_healthy()
    async with cluster.client() as js:
        for name, subject, numbers in [("all", "OLD.*", range(MESSAGES)), ("some", "OLD.3", range(3, MESSAGES, 8))]:
            await js.create_consumer("OLD", name, filter_subject=subject)
            evict(cluster.store("n1"))
            await js.pull("OLD", name, {"batch": len(numbers), "no_wait": True})
            for number in numbers:
                assert (await js.next_delivery()).payload == payload(number)


async def test_consumer_does_not_wait_for_a_missing_block(fleet):
    cluster = JetStreamCluster(fleet, 1)
    await fill_and_stop(cluster, "key: secret")
    min(evict(cluster.store("n1"))).unlink()
    cluster.start(jetstream="key: secret")
    async with cluster.client() as js:
        await js.wait_for_messages("OLD", MESSAGES)
        await js.create_consumer("OLD", "all")
        await js.pull("OLD", "all", {"batch": 1})
        assert (await js.next_delivery()).payload in map(payload, range(1, MESSAGES))
