"""Only a response that promises durability waits for the disk. The tests let the disk hang and see what still answers."""

import base64
import json
from contextlib import asynccontextmanager, contextmanager

import pytest

from tests.kit.direct_gets import try_direct_get
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.servers import ServerKind, running_server
from tests.kit.slow_disks import HUNG_MS, SlowDisk
from tests.simulator.scenarios import simulated, simulated_cluster

SLOW_MS = 25
"""After one such fsync, the stream worker leaves all of them to another thread."""
INTERVAL = {"metadata": {"natsfleet.sync_interval": "1s"}}


@asynccontextmanager
async def slow_server(directory, more=""):
    disk, config = (
        SlowDisk(directory / "store"),
        f'jetstream {{ store_dir: "{directory}/store" }}\nhttp: "127.0.0.1:-1"\n{more}',
    )
    async with (
        running_server(ServerKind.NATSFLEET, config=config, more_environment=disk.environment()) as server,
        jetstream_client(server) as js,
    ):
        disk.set_delay(SLOW_MS)
        yield server, js, disk


@contextmanager
def hanging(*disks):
    for disk in disks:
        disk.set_delay(HUNG_MS)
    try:
        yield
    finally:
        for disk in disks:
            disk.set_delay(0)


async def read_beside_an_unfinished_write(js, disks):
    await js.publish("S.key", b"value")
    await js.api("STREAM.MSG.GET.S", last_by_subj="S.key")
    with hanging(*disks):
        await js.client.publish("S.other", b"new", reply="elsewhere")
        assert base64.b64decode((await js.api("STREAM.MSG.GET.S", last_by_subj="S.key"))["message"]["data"]) == b"value"
        watcher = await js.create_consumer("S", "w", durable_name="", ack_policy="none", mem_storage=True)
        assert watcher["num_pending"] == (await js.api("CONSUMER.INFO.S.w"))["num_pending"] == 1
        await js.pull("S", "w", 2)
        assert (await js.next_delivery()).payload == b"value"
    assert (await js.next_delivery()).payload == b"new"


async def test_get_and_watcher_do_not_wait_for_the_disk(tmp_path):
    async with slow_server(tmp_path) as (_, js, disk):
        await js.create_stream("S")
        await read_beside_an_unfinished_write(js, [disk])


async def test_account_info_counts_a_watcher_exactly_while_the_disk_hangs(tmp_path):
    async with slow_server(tmp_path) as (_, js, disk):
        await js.create_stream("S")
        await js.publish("S.key")
        with hanging(disk):
            await js.create_consumer("S", "w", durable_name="", ack_policy="none", mem_storage=True)
            assert (await js.api("INFO"))["consumers"] == 1
            await js.api("CONSUMER.DELETE.S.w")
            assert (await js.api("INFO"))["consumers"] == 0
        await js.publish("S.key")
        assert (await js.api("INFO"))["consumers"] == 0


async def test_replicated_watcher_does_not_wait_for_the_disks_and_survives_a_step_down(tmp_path):
    async with jetstream_cluster(tmp_path, disks_may_stall=True) as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("S", num_replicas=3)
        for disk in cluster.disks.values():
            disk.set_delay(SLOW_MS)
        await cluster.transfer_leadership("S", to="n1", via="n1")
        await js.wait_for_stream_interest("S.key")
        await read_beside_an_unfinished_write(js, cluster.disks.values())
        await cluster.transfer_leadership("S", to="n2", via="n1")
        assert (await js.api("CONSUMER.INFO.S.w"))["delivered"]["consumer_seq"] == 2


@pytest.mark.parametrize("reply", ["", "elsewhere"])
async def test_client_reads_a_write_whose_ack_it_has_not_awaited(reply, tmp_path):
    async with slow_server(tmp_path) as (_, js, _):
        await js.create_stream("S")
        await js.publish("S.key")
        for seq, body in enumerate(
            [{"seq": 2}, {"last_by_subj": "S.key"}, {"last_by_subj": "S.*"}, {"seq": 5}], start=2
        ):
            await js.client.publish("S.key", b"x", reply=reply)
            assert (await js.api("STREAM.MSG.GET.S", **body))["message"]["seq"] == seq


@pytest.mark.parametrize("config", [{"persist_mode": "async"}, INTERVAL])
async def test_stream_with_an_interval_acknowledges_from_memory(config, tmp_path):
    async with slow_server(tmp_path) as (_, js, disk):
        await js.create_stream("S", **config)
        await js.create_stream("DURABLE")
        await js.publish("S.a")
        with hanging(disk):
            await js.send("DURABLE.a", b"x")
            assert (await js.publish("S.a")) == {"stream": "S", "seq": 2}
        assert (await js.client.expect_message()).json() == {"stream": "DURABLE", "seq": 1}


async def test_info_includes_the_plain_acks_before_it(tmp_path):
    async with slow_server(tmp_path) as (_, js, _):
        await js.create_stream("S", retention="workqueue")
        await js.create_consumer("S", "c")
        for seq in range(1, 5):
            await js.publish("S.a")
            await js.pull("S", "c", 1)
            await js.client.publish((await js.next_delivery()).reply)
            if seq % 2:
                assert (await js.api("CONSUMER.INFO.S.c"))["ack_floor"]["stream_seq"] == seq
            assert (await js.state("S"))["messages"] == 0


async def test_invalid_and_forbidden_choices_are_refused(tmp_path):
    async with slow_server(tmp_path, "fleet { stream_sync_intervals: false }") as (_, js, _):
        await js.create_stream("S", metadata={"natsfleet.sync_interval": "0"})
        for config, reason in [
            (INTERVAL, "stream_sync_intervals: false"),
            ({"persist_mode": "async"}, "stream_sync_intervals: false"),
            *(({"metadata": {"natsfleet.sync_interval": text}}, "must be a duration") for text in ("", "5", "-1s")),
            ({"metadata": {"natsfleet.reads": "fast"}}, '"local" or "linearizable"'),
            ({"metadata": {"natsfleet.reads": "local", "natsfleet.stale_reads": "deny"}}, 'cannot be "local"'),
        ]:
            assert reason in await js.expect_api_error("STREAM.CREATE.T", 10052, name="T", **config)
            assert reason in await js.expect_api_error("STREAM.UPDATE.S", 10052, name="S", **config)


@pytest.mark.parametrize("by_default", [False, True])
@simulated
async def test_local_read_asks_no_other_replica(
    by_default,
):
    choices = {"LOCAL": {"natsfleet.reads": "local"}, "PLAIN": {}, "STRICT": {"natsfleet.reads": "linearizable"}}
    more = f"fleet {{ local_reads: {json.dumps(by_default)} }}"
    async with simulated_cluster(more=more) as cluster, cluster.client("n1") as js:
        for name, metadata in choices.items():
            await js.create_stream_when_ready(name, num_replicas=3, allow_direct=True, metadata=metadata)
            await cluster.transfer_leadership(name, to="n1", via="n1")
            await js.wait_for_stream_interest(f"{name}.a")
            await js.publish(f"{name}.a")
        await cluster.kill("n2", "n3")
        for name, is_local in zip(choices, [True, by_default, False], strict=True):
            answer = await eventually(lambda name=name: try_direct_get(js, f"{name}.{name}.a", within_s=5), within_s=30)
            assert b"Natsfleet-Stale" not in answer.header
            assert answer.payload == b"x" if is_local else b"503 No Leader" in answer.header
