"""Streams whose indexes do not fit in the index cache."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.monitoring import get

MESSAGES = 600
"""Fills three blocks of a stream with `MAX_BYTES`."""
MAX_BYTES = 8 << 20
RARE = (5, 300, 590)
NO_ROOM = "fleet { index_cache_bytes: 1 }"


def payload(seq):
    return b"%08d" % seq * 1500


async def metric(server, name):
    lines = (await get(server, "/metrics")).text.splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"natsfleet_jetstream_{name} "))


async def fill_and_restart(cluster, jetstream="", **config):
    await cluster.start(jetstream=jetstream, more=NO_ROOM).wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("OLD", max_bytes=MAX_BYTES, **config)
        for seq in range(1, MESSAGES + 1):
            assert (await js.publish("OLD.rare" if seq in RARE else f"OLD.{seq % 3}", payload(seq)))["seq"] == seq
    await cluster.stop("n1")
    await cluster.start(jetstream=jetstream, more=NO_ROOM).wait_healthy()


@pytest.mark.parametrize(
    ("jetstream", "compression"), [("", "none"), ("", "s2"), ("key: secret", "none")], ids=["plain", "s2", "encrypted"]
)
async def test_reads_and_removals_work_from_the_index_files(fleet, jetstream, compression):
    cluster = JetStreamCluster(fleet, 1)
    await fill_and_restart(cluster, jetstream, compression=compression)
    async with cluster.client() as js:
        await js.api("STREAM.MSG.DELETE.OLD", seq=300)
        assert (await js.api("STREAM.PURGE.OLD", filter="OLD.1"))["purged"] == 200
        assert (await js.create_consumer("OLD", "rare", filter_subject="*.rare"))["num_pending"] == 2
        await js.pull("OLD", "rare", {"batch": 2})
        assert [(await js.next_delivery()).payload for _ in range(2)] == [payload(5), payload(590)]
        assert (await js.api("STREAM.MSG.GET.OLD", seq=299, next_by_subj="OLD.0"))["message"]["seq"] == 303
    server = cluster.fleet["n1"]

    async def has_loaded():
        return await metric(server, "index_loads_total") > 0

    await eventually(has_loaded)
    assert await metric(server, "index_cache_bytes") == 0
    cluster.fleet.kill("n1")
    await cluster.start(jetstream=jetstream, more=NO_ROOM).wait_healthy()
    async with cluster.client() as js:
        assert (await js.state("OLD"))["messages"] == MESSAGES - 201


async def test_index_that_is_damaged_after_the_start_is_rebuilt(fleet):
    cluster = JetStreamCluster(fleet, 1)
    await fill_and_restart(cluster)
    [index] = cluster.store("n1").rglob("1.idx")
    index.write_bytes(bytes(index.stat().st_size))
    async with cluster.client() as js:
        assert (await js.api("STREAM.PURGE.OLD", filter="OLD.1"))["purged"] == 200
    await cluster.wait_for_log("n1", "1.idx is corrupt; rebuilt from its block")
    await cluster.wait_healthy()


async def test_consumer_whose_count_takes_many_steps_reports_and_delivers_the_right_messages(fleet):
    cluster, subjects, rounds = JetStreamCluster(fleet, 1), 1000, 40
    await cluster.start(more=NO_ROOM).wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("WIDE", max_bytes=1 << 30, max_msgs_per_subject=100)
        for seq in range(1, subjects * rounds + 1):
            await js.client.send(b"PUB WIDE.%d 1000\r\n%b\r\n" % (seq % subjects, bytes(1000)))
        await js.wait_for_messages("WIDE", subjects * rounds)
    await cluster.stop("n1")
    await cluster.start(more=NO_ROOM).wait_healthy()
    start = {"deliver_policy": "by_start_sequence", "opt_start_seq": 1000}
    expected = [seq for seq in range(1000, subjects * rounds) if seq % subjects == 500]
    async with cluster.client() as js:
        for name, subject in (("literal", "WIDE.500"), ("wildcard", "*.500")):
            created = await js.create_consumer("WIDE", name, filter_subject=subject, **start)
            assert created["num_pending"] == len(expected)
    assert await metric(cluster.fleet["n1"], "index_loads_total") > 8
    await cluster.stop("n1")
    await cluster.start(more=NO_ROOM).wait_healthy()
    async with cluster.client() as js:
        await js.pull("WIDE", "literal", {"batch": 100, "no_wait": True})
        replies = [(await js.next_delivery()).reply.split(".") for _ in expected]
        assert [int(reply[-4]) for reply in replies] == expected
        assert [int(reply[-1]) for reply in replies] == list(reversed(range(len(expected))))
        listed = await js.api("CONSUMER.LIST.WIDE")
        assert [consumer["num_pending"] for consumer in listed["consumers"]] == [0, len(expected)]
