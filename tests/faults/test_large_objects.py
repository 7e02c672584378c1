"""A publisher that outpaces the disk is throttled: memory stays bounded and other clients are still served."""

import filecmp
import random
import re
import shutil
from pathlib import Path

import pytest
import trio

from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.tools import Tool

OBJECT_MIB = 2048 if is_long_run() else 200
PROCESS_MIB_MAX = 512
ACK_WAIT_S = 9


def peak_mib(pid):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) >> 10


async def fetch_election_time(js):
    return (await js.api("STREAM.INFO.OTHER"))["cluster"]["leader_since"]


async def publish(js, number, *, elected):
    """Repeat a publish only after an election, which a busy machine can cause, and which leaves it unanswered."""
    message = ("OTHER.a", b"x", f"Nats-Msg-Id: {number}")
    with trio.move_on_after(ACK_WAIT_S):
        return await js.publish(*message)
    assert await fetch_election_time(js) != elected, f"no ack within {ACK_WAIT_S} s, and no election explains that"
    return await js.publish(*message)


@pytest.fixture
def folder(tmp_path):
    yield tmp_path
    shutil.rmtree(tmp_path)


@pytest.mark.parametrize("replicas", [1, 3])
async def test_large_object_round_trip(folder, replicas):
    original, copy, rng = folder / "original", folder / "copy", random.Random(1)
    with original.open("wb") as file:
        file.writelines(rng.randbytes(1 << 20) for _ in range(OBJECT_MIB))
    async with jetstream_cluster(folder) as cluster, cluster.client("n1") as other:
        await other.create_stream_when_ready("OTHER", num_replicas=3)
        waits, done, elected = [], trio.Event(), await fetch_election_time(other)

        async def nats_object(*args):
            url = f"nats://127.0.0.1:{cluster.servers['n1'].client_port}"
            await Tool("nats", home=folder).run("-s", url, "object", *args, within_s=600)

        async def transfer():
            await nats_object("add", "FILES", f"--replicas={replicas}")
            await nats_object("put", "FILES", str(original), "--name=large", "--no-progress")
            await nats_object("get", "FILES", "large", "-O", str(copy), "--no-progress")
            done.set()

        async def is_served_until_done():
            start, number = trio.current_time(), len(waits) + 1
            assert (await publish(other, number, elected=elected))["seq"] == number
            waits.append(trio.current_time() - start)
            return done.is_set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(transfer)
            await eventually(is_served_until_done, within_s=1200)
        peak = max(peak_mib(pid) for server in cluster.servers.values() for pid in server.descendants())
    print(
        f"{OBJECT_MIB} MiB at R{replicas}: largest process {peak} MiB; {len(waits)} other acks within {max(waits):.2f} s"
    )
    assert filecmp.cmp(original, copy, shallow=False)
    assert peak < PROCESS_MIB_MAX
