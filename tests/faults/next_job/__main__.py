"""Kill the leader of an R3 stream, and measure the time from the next election to each worker's next job.

Two workers start at each node, so that some lose their own node. Exits with 1 if a job takes more than a second.
"""

from __future__ import annotations

import argparse
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from datetime import datetime
from pathlib import Path

import msgspec
import trio

from tests.kit.eventually import eventually, every, pace
from tests.kit.jetstream import header_block
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster

HERE = Path(__file__).parent
GO_MODULE = HERE.parent / "planned/go_client"
"""It pins the release of nats.go."""
STREAM = "JOBS"
ELECTED = f"$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.{STREAM}"
WORKERS = 6
LIMIT_S = 1.0
GIVE_UP_S = 60.0
"""Longer than a pull and an ack wait last by default."""
REPEAT_S = 0.05
PULL_AGE_MAX_S = 0.3
"""A kill follows the previous job within this time, so that some pulls have only just reached the leader."""


class Arrival(msgspec.Struct, frozen=True):
    """A line of `workers.go`."""

    worker: str
    job: str
    at_s: float
    reconnects: int


class Measurement:
    """`waits_s` has the longest wait of each kill."""

    def __init__(self, cluster: JetStreamCluster) -> None:
        self._cluster = cluster
        self._arrivals: defaultdict[str, dict[str, Arrival]] = defaultdict(dict)
        """The first delivery, by job and worker."""
        self.waits_s: list[float] = []

    async def read_arrivals(self, output: trio.abc.ReceiveStream) -> None:
        rest = b""
        async for data in output:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                arrival = msgspec.json.decode(line, type=Arrival)
                self._arrivals[arrival.job].setdefault(arrival.worker, arrival)
        raise AssertionError("the workers have exited")

    async def _publish(self, job: str, *, via: str) -> float:
        """Repeat a job until it is stored, and return the time of its ack."""
        async with self._cluster.client(via) as js:

            async def repeat() -> None:
                async for _ in every(REPEAT_S):
                    await js.send(f"{STREAM}.new", job.encode(), headers=header_block(f"Nats-Msg-Id: {job}"))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(repeat)
                with trio.fail_after(GIVE_UP_S):
                    while not (await js.client.expect_message(GIVE_UP_S)).payload.startswith(b'{"stream"'):
                        pass
                nursery.cancel_scope.cancel()
            return time.time()

    async def _await_arrivals(self, job: str) -> dict[str, Arrival]:
        arrivals = self._arrivals[job]
        await eventually(lambda: len(arrivals) == WORKERS, within_s=GIVE_UP_S, what=f"every worker to get {job!r}")
        return arrivals

    async def kill_leader(self, number: int) -> None:
        cluster = self._cluster
        await cluster.wait_caught_up(STREAM, via="n1")
        leader = await cluster.wait_for_new_leader(STREAM, via="n1", excluding=("",))
        survivor = next(name for name in cluster.names if name != leader)
        async with cluster.client(survivor) as observer:
            await observer.client.subscribe(ELECTED)
            await self._publish(f"before {number}", via=survivor)
            before = await self._await_arrivals(f"before {number}")
            await pace(random.Random(number).uniform(0, PULL_AGE_MAX_S), why="varies the age of the open pulls")
            killed_s = time.time()
            await cluster.kill(leader)
            stored_s = await self._publish(f"after {number}", via=survivor)
            advisory = (await observer.client.expect_message()).json()
        # The ack also proves an election, so a late advisory cannot shorten the waits.
        elected_s = min(stored_s, datetime.fromisoformat(advisory["timestamp"]).timestamp())
        after = await self._await_arrivals(f"after {number}")
        self.waits_s.append(max(each.at_s for each in after.values()) - elected_s)
        waits = ", ".join(
            f"{name}{'*' * (each.reconnects > before[name].reconnects)} {(each.at_s - elected_s) * 1000:.0f}"
            for name, each in sorted(after.items())
        )
        print(f"{number}: {leader} killed, election after {(elected_s - killed_s) * 1000:.0f}; {waits}", flush=True)
        await cluster.start(leader)
        await cluster.wait_ready()


async def measure(kills: int, folder: Path) -> list[float]:
    """Return the longest wait of each kill."""
    program = folder / "workers"
    await trio.run_process(["go", "build", "-C", GO_MODULE, "-o", program, HERE / "workers.go"])
    async with jetstream_cluster(folder) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready(STREAM, num_replicas=3)
        urls = [f"nats://127.0.0.1:{cluster.servers[name].client_port}" for name in cluster.names]
        workers = await trio.lowlevel.open_process([program, *urls], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert workers.stdout is not None
        measurement = Measurement(cluster)
        print("Times are in ms. A worker with * has reconnected.")
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(measurement.read_arrivals, workers.stdout)
                for number in range(1, kills + 1):
                    await measurement.kill_leader(number)
                nursery.cancel_scope.cancel()
        finally:
            workers.kill()
    return measurement.waits_s


def main() -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.faults.next_job", description=__doc__)
    parser.add_argument("--kills", type=int, default=100, help="default: %(default)s")
    kills = parser.parse_args().kills
    if kills < 1:
        parser.error("--kills must be at least 1")
    with tempfile.TemporaryDirectory() as folder:
        waits_s = trio.run(measure, kills, Path(folder))
    in_time = sum(wait_s <= LIMIT_S for wait_s in waits_s)
    print(
        f"Every worker had its job within {LIMIT_S:.0f} s of the election in {in_time} of {kills} kills. The slowest "
        f"worker's median is {statistics.median(waits_s) * 1000:.0f} ms, and its longest wait {max(waits_s) * 1000:.0f} ms."
    )
    return int(in_time < kills)


if __name__ == "__main__":
    sys.exit(main())
