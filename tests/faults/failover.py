"""`python -m tests.faults.failover [--kills N]`: measures the publish outage when a stream leader is killed under
load.

It uses an R3 stream, one publisher per node and a periodic probe. The outage is the time from the kill to the ack of a
probe sent after it. This is a manual measurement; no test asserts on it.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from pathlib import Path

import trio

from tests.faults.role_faults import kill_jetstream_role, wait_for_jetstream_roles
from tests.faults.test_stream_faults import Publisher
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server

PROBE_INTERVAL_S = 0.01
ACKS_BETWEEN_KILLS = 2_000
"""Counted per publisher."""


class Probe:
    """Publishes a message at a fixed interval without waiting for acks."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.sent = 0
        self.acked = (0, 0.0)
        """Number and ack time of the latest acknowledged message."""

    async def run(self) -> None:
        """Publish until cancelled."""
        async with raw_client(self._server) as client, trio.open_nursery() as nursery:
            await client.connect(headers=True, no_responders=True)
            await client.subscribe("_INBOX.pulse.*")

            async def send_probes() -> None:
                while True:
                    self.sent += 1
                    await client.send(b"PUB KEPT.a _INBOX.pulse.%d 1\r\nx\r\n" % self.sent)
                    await pace(PROBE_INTERVAL_S, why="the rate of the probes")

            nursery.start_soon(send_probes)
            while True:
                message = await client.expect_message(within_s=60)
                number = int(message.subject.rpartition(".")[2])
                if message.payload.startswith(b'{"stream"') and number > self.acked[0]:
                    self.acked = number, trio.current_time()


async def measure(kills: int, folder: Path) -> None:
    """Kill the leader repeatedly and print each outage."""
    pauses_ms = []
    async with jetstream_cluster(folder) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=3)
        publishers, probe = [Publisher(server) for server in cluster.servers.values()], Probe(cluster.servers["n1"])
        async with trio.open_nursery() as nursery:
            for load in (*publishers, probe):
                nursery.start_soon(load.run)
            for _ in range(kills):
                target = min(len(publisher.acked) for publisher in publishers) + ACKS_BETWEEN_KILLS
                await eventually(
                    lambda target=target: all(len(publisher.acked) > target for publisher in publishers),
                    within_s=60,
                    what="acknowledgements",
                )
                await wait_for_jetstream_roles(cluster)
                await cluster.wait_caught_up("KEPT", via="n1")
                leader = await cluster.wait_for_new_leader("KEPT", via="n1", excluding=("",))
                before, killed = probe.sent, trio.current_time()
                await kill_jetstream_role(cluster, leader)
                await eventually(lambda before=before: probe.acked[0] > before, within_s=60, what="an acknowledgement")
                pauses_ms.append(round((probe.acked[1] - killed) * 1000))
                print(f"{leader} killed: {pauses_ms[-1]} ms", flush=True)
            nursery.cancel_scope.cancel()
    print(f"median {statistics.median(pauses_ms):.0f} ms, longest {max(pauses_ms)} ms of {kills}")


def main() -> None:
    """Parse the arguments and run the measurement."""
    parser = argparse.ArgumentParser(prog="python -m tests.faults.failover")
    parser.add_argument("--kills", "--strikes", type=int, default=10)
    with tempfile.TemporaryDirectory() as folder:
        trio.run(measure, parser.parse_args().kills, Path(folder))


if __name__ == "__main__":
    main()
