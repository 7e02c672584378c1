"""A store of an earlier format is converted when it opens, with its idle streams, and also if that is interrupted."""

from contextlib import suppress
from random import Random

import pytest
import trio

from natsfleet.shared.telemetry.release import STORE_FORMAT_MAX, STORE_FORMAT_MIN
from tests.durability.idle_streams import IDLE_STREAMS, list_checkpoint_formats, read_store_format
from tests.durability.test_formats import check_contents, check_orders, unpack
from tests.durability.write_stores import SAMPLES, stores
from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster

CHANGES_MAX = 30
"""About as many changes to the files of a sample can be seen from outside during its conversion."""
QUIET_S = 1.0


async def wait_converted(store):
    def is_converted():
        return read_store_format(store) == 12 and list_checkpoint_formats(store) == [12, 12]

    await eventually(is_converted, within_s=RECOVERY_S, what=f"both checkpoints in {store} to have format 12")


@pytest.mark.parametrize(("version", "name"), [(1, "plain"), (1, "cluster"), (IDLE_STREAMS, "cluster")])
async def test_idle_stream_is_converted(fleet, version, name):
    unpack(name, fleet.folder, version)
    cluster = JetStreamCluster(fleet, stores(1)[name][0])
    assert set(list_checkpoint_formats(cluster.store("n1"))) == {1}
    cluster.start()
    for node in cluster.names:
        await wait_converted(cluster.store(node))
    await cluster.kill(*cluster.names)
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        await check_orders(js)
        await js.create_stream_when_ready("TIMERS", allow_msg_schedules=True)


async def test_cluster_is_converted_without_a_node_that_is_down(fleet):
    unpack("cluster", fleet.folder)
    cluster = JetStreamCluster(fleet).start("n1", "n2")
    await cluster.wait_for_log("n1", "converted its store from format 1 to format 12")
    async with cluster.client() as js:
        await check_orders(js)
    await cluster.start("n3").wait_for_log("n3", "converted its store from format 1 to format 12")
    await wait_converted(cluster.store("n3"))


async def test_store_of_the_previous_release_keeps_its_format_until_it_is_finalized(fleet):
    unpack("plain", fleet.folder, STORE_FORMAT_MIN)
    cluster = JetStreamCluster(fleet, 1)
    store = cluster.store("n1")
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        await check_orders(js)
    await cluster.stop("n1")
    assert read_store_format(store) == STORE_FORMAT_MIN
    assert max(list_checkpoint_formats(store)) == STORE_FORMAT_MIN

    await cluster.start(more="fleet { auto_finalize: true }").wait_healthy()
    await eventually(lambda: read_store_format(store) == STORE_FORMAT_MAX, within_s=RECOVERY_S)
    async with cluster.client() as js:
        assert (await js.publish("ORDERS.new"))["seq"] == 23
    await cluster.stop("n1")
    assert max(list_checkpoint_formats(store)) == STORE_FORMAT_MAX


def describe_files(store):
    described = {}
    for path in store.rglob("*"):
        with suppress(FileNotFoundError):
            status = path.stat()
            described[path] = (status.st_size, status.st_mtime_ns)
    return described


async def wait_for_changes(store, server, count):
    """Return at the `count`th change to the store's files, or when they have come to rest after the conversion."""
    seen, changed_at = describe_files(store), trio.current_time()
    with trio.fail_after(RECOVERY_S):
        while count:
            await pace(0.002, why="the rate at which the files are watched")
            if (current := describe_files(store)) != seen:
                seen, changed_at, count = current, trio.current_time(), count - 1
            elif trio.current_time() > changed_at + QUIET_S and "converted its store" in server.log_text():
                return


@pytest.mark.parametrize("seed", range(200 if is_long_run() else 4))
async def test_killed_conversion_loses_nothing(fleet, seed):
    random = Random(seed)
    version, name = random.choice([sample for sample in SAMPLES if sample[0] < 12])
    count, jetstream = stores(version)[name]
    unpack(name, fleet.folder, version)
    cluster = JetStreamCluster(fleet, count).start(jetstream=jetstream)
    await wait_for_changes(cluster.store("n1"), fleet.servers["n1"], random.randint(1, CHANGES_MAX))
    killed = ["n1", *(node for node in cluster.names[1:] if random.random() < 0.5)]
    await cluster.kill(*killed)
    cluster.start(*killed, jetstream=jetstream)
    await check_contents(cluster, version, jetstream)
    if not jetstream:
        assert [read_store_format(cluster.store(node)) for node in cluster.names] == [12] * count
