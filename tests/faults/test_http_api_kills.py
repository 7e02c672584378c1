"""Through kills, each message whose POST succeeded is stored once, and a resumed event stream has no gap."""

import itertools
import os
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import trio

from tests.kit.eventually import eventually, pace_blocking
from tests.kit.http_api import LISTENER, ApiClient
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster

PUBLISHERS = 3
VICTIMS = ("node", "nf-router", "nf-jetstream", "nf-http")


class Callers:
    """Each attempt goes to the next node. `acked` has the body of each acknowledged sequence."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._turns = itertools.count()
        self.acked = {}
        self.received = []
        self._last_id = ""
        self.is_publishing = True
        self.is_reading = True
        self._lock = threading.Lock()

    def _connect(self):
        servers = [self._cluster.fleet.servers.get(name) for name in self._cluster.names]
        ready = [server for server in servers if server is not None and server.is_ready]
        return ApiClient(ready[next(self._turns) % len(ready)])

    def publish(self, name):
        number = 0
        while self.is_publishing:
            with self._connect() as api:
                try:
                    for _ in range(10):
                        body = f"{name}-{number}"
                        response = api.post("subjects/S.a?timeout=1", content=body, headers={"Idempotency-Key": body})
                        if not response.is_success:
                            assert response.status_code in (503, 504), response.text
                            break
                        with self._lock:
                            assert self.acked.setdefault(response.json()["seq"], body) == body
                        number += 1
                        pace_blocking(0.02, why="a steady load")
                except httpx.TransportError:
                    pass  # The same message goes to another node.
            pace_blocking(0.02, why="a pause before the next attempt")

    def read(self):
        while self.is_reading:
            with self._connect() as api:
                try:
                    with api.events("streams/S/messages?wait=1", headers={"Last-Event-ID": self._last_id}) as events:
                        for event in events:
                            if event.name == "message" and event.data is not None:
                                self.received.append((event.seq, event.data["data"]))
                            self._last_id = event.id or self._last_id
                except (httpx.TransportError, AssertionError):
                    pace_blocking(0.05, why="a pause before the next attempt")


@pytest.mark.parametrize("kills", [3, pytest.param(50, marks=pytest.mark.long)])
async def test_posted_messages_are_stored_once_and_read_without_a_gap(fleet, kills):
    fleet.extend_config = lambda config: config + LISTENER
    cluster = JetStreamCluster(fleet)
    await cluster.start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("S", num_replicas=3, duplicate_window=3600 * 10**9)
    callers = Callers(cluster)
    rng = random.Random(1)

    async def wait_for_progress():
        wanted = len(callers.acked) + 20
        await eventually(
            lambda: len(callers.acked) >= wanted or any(each.done() for each in running), within_s=RECOVERY_S
        )

    with ThreadPoolExecutor(PUBLISHERS + 1) as pool:
        running = [pool.submit(callers.publish, number) for number in range(PUBLISHERS)]
        reading = pool.submit(callers.read)
        try:
            for victim in itertools.islice(itertools.cycle(VICTIMS), kills):
                await wait_for_progress()
                leader = await cluster.wait_for_new_leader("S", via=rng.choice(cluster.names), excluding=())
                if victim == "node":
                    await cluster.kill(leader)
                    await cluster.start(leader)
                else:
                    os.kill(fleet[leader].role_pid(victim), signal.SIGKILL)
                await wait_for_progress()
                await cluster.wait_healthy()
            callers.is_publishing = False
            for each in running:
                await trio.to_thread.run_sync(each.result)
            await eventually(lambda: len(callers.received) >= max(callers.acked), within_s=RECOVERY_S)
        finally:
            callers.is_publishing = False
            callers.is_reading = False
    reading.result()
    assert [seq for seq, _ in callers.received] == list(range(1, len(callers.received) + 1))
    assert len({body for _, body in callers.received}) == len(callers.received)
    assert callers.acked.items() <= dict(callers.received).items()
