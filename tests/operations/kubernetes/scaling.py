"""`config.cluster.replicas` alone scales the rendered chart in both directions. `make faults` runs this file."""

import asyncio
import json
import os
import random
import signal
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import nats
import pytest

from tests.kit.eventually import eventually_blocking, pace_blocking, rate_limited_count
from tests.operations.host import derived_build
from tests.operations.image import Image
from tests.operations.kubernetes.chart import render
from tests.operations.kubernetes.pods import UpgradeError

STREAMS = {f"S{number}": 3 if number % 2 else 1 for number in range(50)}
SEEDED = 40
"""Messages of 16 KiB in each stream, so that a move has something to copy."""
RATE = 100
PUBLISH_TIMEOUT_S = 5
KILLS_MAX = 20
KILL_AFTER_MAX_S = 0.6
HEALTHY_S = 5


async def connect(release, name="nats-0"):
    return await nats.connect(f"nats://{release.lab.ip(name)}:4222", token=release.token, allow_reconnect=False)


def with_jetstream(release, use):
    async def run():
        async with await connect(release) as client:
            return await use(client.jetstream(timeout=30))

    return asyncio.run(run())


def create_streams(release, streams):
    async def create(js):
        for name, replicas in streams.items():
            await js.add_stream(name=name, subjects=[name], num_replicas=replicas)
            await asyncio.gather(*(js.publish(name, bytes(16 << 10)) for _ in range(SEEDED)))

    with_jetstream(release, create)


def read_hosts(release, streams):
    """Return each stream's nodes, after checking that it has all its replicas and that they are current."""

    async def read(js):
        clusters = {name: (await js.stream_info(name)).cluster for name in streams}
        hosts = {
            name: {each.leader, *(replica.name for replica in each.replicas or () if replica.current)}
            for name, each in clusters.items()
        }
        return hosts if {name: len(nodes) for name, nodes in hosts.items()} == streams else None

    return eventually_blocking(lambda: with_jetstream(release, read), what="all replicas to be current")


def spread_streams(release):
    """Move replicas to the new nodes, so that some streams have their only replica or their majority there."""

    async def move(js):
        for name, replicas in STREAMS.items():
            if int(name[1:]) % 5 < 3:
                for _ in range(min(replicas, 2)):
                    cluster = (await js.stream_info(name)).cluster
                    old = [
                        each for each in (cluster.leader, *(r.name for r in cluster.replicas or ())) if each < "nats-3"
                    ]
                    body = json.dumps({"peer": random.choice(old)}).encode()
                    await js._api_request(f"$JS.API.STREAM.PEER.EVACUATE.{name}", body, timeout=30)
                    await until_moved(js, name)

    async def until_moved(js, name):
        async for _ in rate_limited_count(20):
            if "desired" not in (await js._api_request(f"$JS.API.STREAM.INFO.{name}", timeout=30))["cluster"]:
                return

    with_jetstream(release, lambda js: asyncio.wait_for(move(js), 300))
    counts = Counter(node for nodes in read_hosts(release, STREAMS).values() for node in nodes)
    print("replicas by node:", dict(sorted(counts.items())))
    assert min(counts["nats-3"], counts["nats-4"]) >= 10


async def write_during(release, operation):
    """Publish to all streams in turn, without a retry. Every publish must succeed, and be stored once."""
    clients = [await connect(release, name) for name in ("nats-0", "nats-1", "nats-2")]
    names, acked, failures, waits_s = list(STREAMS), Counter(), [], []

    async def publish(number):
        name, started_s = names[number % len(names)], time.monotonic()
        try:
            reply = await clients[number % len(clients)].request(name, b"%d" % number, timeout=PUBLISH_TIMEOUT_S)
        except nats.errors.Error as error:
            failures.append((time.strftime("%T"), name, repr(error)))
            return
        waits_s.append(time.monotonic() - started_s)
        if "error" in json.loads(reply.data):
            failures.append((time.strftime("%T"), name, reply.data))
        else:
            acked[name] += 1

    running, publishes = asyncio.create_task(asyncio.to_thread(operation)), []
    async for number in rate_limited_count(RATE):
        publishes.append(asyncio.create_task(publish(number)))
        if running.done():
            break
    await asyncio.gather(running, *publishes)
    print(f"{acked.total()} publishes, {len(failures)} failed, the slowest took {max(waits_s):.2f} s")
    assert not failures, "\n".join(map(str, failures))
    js = clients[0].jetstream()
    assert {name: (await js.stream_info(name)).state.messages - SEEDED for name in names} == acked
    await asyncio.gather(*(client.close() for client in clients))


def find_removal(release, pod):
    """Return the process ID of the hook's command in a pod, once it has connected to its node."""
    namespace = os.readlink(f"/proc/{release.pods[pod].pid}/ns/pid")
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(process / "ns/pid") == namespace and b"\0remove\0" in (process / "cmdline").read_bytes():
                # The event loop has a pair of sockets of its own.
                sockets = [fd for fd in (process / "fd").iterdir() if os.readlink(fd).startswith("socket:")]
                return int(process.name) if len(sockets) > 2 else None
    return None


def interrupt_removals(release, chance):
    """Run the hook in random pods, and kill it at a random time, until one run gets to its end."""
    hook, kills = render("--set=config.cluster.replicas=3")["Job", "nats-scale"]["spec"], 0
    with ThreadPoolExecutor(1) as pool:
        while kills < KILLS_MAX:
            pod = chance.choice(list(release.pods))
            job = pool.submit(release.run_job, hook, via=pod)
            pid = eventually_blocking(lambda job=job, pod=pod: job.done() or find_removal(release, pod), poll_s=0.02)
            pace_blocking(chance.uniform(0, KILL_AFTER_MAX_S), why="the kill comes at a random point")
            with suppress(ProcessLookupError):
                if not job.done():
                    os.kill(pid, signal.SIGKILL)
            if job.result().returncode == 0:
                break
            assert "natsfleet admin:" not in job.result().stderr
            kills += 1
    print(f"killed {kills} removals")
    assert kills


def list_problems(release):
    return json.loads(release.get("nats-0", "/problems").text)["problems"]


def assert_three_nodes(release, streams):
    assert set().union(*read_hosts(release, streams).values()) == set(release.pods) == {"nats-0", "nats-1", "nats-2"}
    assert "format" in release.natsfleet("admin", "finalize")
    for name in release.pods:
        release.until_started(name)

    def list_left():
        return [each for each in list_problems(release) if each["kind"].startswith(("Node", "Stream", "Route"))]

    eventually_blocking(lambda: not list_left(), error=lambda: AssertionError(list_left()))


@pytest.mark.parametrize("kills", [False, True], ids=["whole", "killed"])
def test_three_to_five_to_three_under_a_writer(release, kills):
    print("FAULT_SEED", seed := int(os.environ.get("FAULT_SEED") or random.randrange(1 << 32)))
    release.upgrade(3)
    create_streams(release, STREAMS)

    def scale():
        release.upgrade(5)
        spread_streams(release)
        started_s = time.monotonic()
        if kills:
            interrupt_removals(release, random.Random(seed))
        release.upgrade(3, via="nats-4")
        print(f"scaling down took {time.monotonic() - started_s:.1f} s")

    asyncio.run(write_during(release, scale))
    assert_three_nodes(release, STREAMS)


def test_refusal_bare_scale_and_returning_volumes(release):
    release.upgrade(5)
    streams = {f"S{number}": 3 if number % 2 else 1 for number in range(20)}
    create_streams(release, streams | {"WIDE": 5})
    with pytest.raises(UpgradeError, match=r"cannot hold '\$G > WIDE': 5 replica"):
        release.upgrade(3)
    before = read_hosts(release, streams | {"WIDE": 5})
    with_jetstream(release, lambda js: js.delete_stream("WIDE"))

    release.scale(3)
    with pytest.raises(UpgradeError, match="may have messages only on nodes that are down") as refusal:
        release.upgrade(3)
    stranded = [name for name in streams if 2 * len(before[name] & {"nats-3", "nats-4"}) > streams[name]]
    assert stranded and all(f"'$G > {name}'" in str(refusal.value) for name in stranded)
    eventually_blocking(lambda: any("kubectl scale" in each["action"] for each in list_problems(release)))

    release.scale(5)
    for replicas in (3, 5, 3):
        release.upgrade(replicas)
    assert_three_nodes(release, streams)


def test_replaced_pod_is_soon_healthy(release):
    release.upgrade(3)
    create_streams(release, STREAMS)
    for name in list(release.pods):
        release.delete(name)
        release.start(name)
        started_s = time.monotonic()
        release.until_started(name)
        print(f"{name} passed its probes after {(elapsed_s := time.monotonic() - started_s):.1f} s")
        assert elapsed_s < HEALTHY_S


def test_hook_removes_no_node_of_another_release(release):
    """The pod nats-3 stands in for such a node, under another server name."""

    def count_members():
        return json.loads(release.get("nats-0", "/jsz").text)["meta_cluster"]["cluster_size"]

    release.upgrade(3)
    release.objects = render("--set=config.cluster.replicas=4", "--set=config.serverNamePrefix=west-")
    release.scale(4)
    release.objects = render("--set=config.cluster.replicas=5")
    release.scale(5)
    eventually_blocking(lambda: count_members() == 5)
    hook = render()["Job", "nats-scale"]["spec"]
    assert "removed nats-4." in release.run_job(hook, via="nats-4").stdout
    assert release.run_job(hook).returncode == 0
    assert count_members() == 4


def test_release_without_the_command_can_be_upgraded_but_not_shrunk(release, tmp_path):
    admin = (build := derived_build(tmp_path / "earlier")) / "natsfleet/tools/admin.py"
    admin.write_text(admin.read_text().replace("--keep", "--other"))
    release.image = Image(build)
    release.upgrade(3)
    release.upgrade(3)
    with pytest.raises(UpgradeError, match="Upgrade it first"):
        release.upgrade(2)
