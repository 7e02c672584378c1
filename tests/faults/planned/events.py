"""The events, in a cluster of four nodes with three streams of three replicas."""

import json
import signal
import time
from contextlib import asynccontextmanager

import trio

from tests.faults.planned.clients import running_clients
from tests.kit.deployments import deployment
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.ports import free_ports

STREAMS = {
    "ORDERS": {"subjects": ["orders.>"]},
    "KV_STATE": {
        "subjects": ["$KV.STATE.>"],
        "max_msgs_per_subject": 1,
        "allow_direct": True,
        "allow_rollup_hdrs": True,
    },
    "OBJ_FILES": {"subjects": ["$O.FILES.C.>", "$O.FILES.M.>"], "allow_rollup_hdrs": True, "discard": "new"},
}
LAME_DUCK = 'lame_duck_grace_period: "1s", lame_duck_duration: "30s"'
PAUSE_S = 0.3
"""The clients run for this long between two events."""


class Events:
    """Each method takes the number of its event, from which it chooses the stream."""

    def __init__(self, fleet):
        names = [f"n{number}" for number in range(1, 5)]
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(4), strict=True)}
        options = {name: {"listen": address} for name, address in self.addresses.items()}
        self.cluster, self.fleet = JetStreamCluster(fleet, len(names), options=options), fleet

    async def start(self):
        await self.cluster.start(more=LAME_DUCK).wait_healthy()
        async with self.cluster.client() as js:
            for name, config in STREAMS.items():
                await js.create_stream_when_ready(name, num_replicas=3, **config)

    async def call(self, subject, *, user="app", **body):
        async with self.cluster.client(next(iter(self.fleet.servers)), user) as js:
            return await eventually(lambda: js.try_api(subject, **body), within_s=RECOVERY_S, what=subject)

    async def settle(self, stream, replicas=3, accepts=lambda cluster: True):
        """Wait until a stream has a leader and current followers, and return its `cluster`."""

        async def get_settled():
            cluster = (await self.call(f"STREAM.INFO.{stream}"))["cluster"]
            current = [replica["current"] for replica in cluster.get("replicas", [])]
            is_settled = cluster.get("leader") and "desired" not in cluster and current == [True] * (replicas - 1)
            return cluster if is_settled and accepts(cluster) else None

        return await eventually(get_settled, within_s=RECOVERY_S, what=f"{stream} to settle")

    async def step_down(self, number):
        stream = [*STREAMS, None][number % 4]
        if stream is None:
            await self.call("META.LEADER.STEPDOWN", user="sys")
        else:
            await self.call(f"STREAM.LEADER.STEPDOWN.{stream}")
            await self.settle(stream)

    async def move(self, number):
        stream = [*STREAMS][number % 3]
        leader = (await self.settle(stream))["leader"]
        await self.call(f"ACCOUNT.STREAM.MOVE.APP.{stream}", user="sys", server=leader)
        await self.settle(stream, accepts=lambda cluster: f'"{leader}"' not in json.dumps(cluster))

    async def scale(self, number):
        """Scale to one replica, and back to three in the next event."""
        stream, replicas = [*STREAMS][number // 2 % 3], 3 if number % 2 else 1
        await self.call(f"STREAM.UPDATE.{stream}", name=stream, num_replicas=replicas, **STREAMS[stream])
        await self.settle(stream, replicas)

    async def rolling_restart(self, number):
        for name in self.cluster.names:
            server = self.fleet[name]
            server.signal(signal.SIGUSR2)
            await trio.to_thread.run_sync(lambda server=server: server.wait_exit(within_s=RECOVERY_S))
            await self.restart(name)

    async def kill(self, number):
        """Kill the leader of the object store. This is the one event that is not planned."""
        leader = (await self.settle("OBJ_FILES"))["leader"]
        self.fleet.kill(leader)
        await self.restart(leader)

    async def restart(self, name):
        self.fleet.restart(name)
        await self.cluster.wait_healthy()
        for stream in STREAMS:
            await self.settle(stream)

    async def run(self, event, count, commands):
        """Return the reports of clients that have run through `count` events of a kind."""
        async with running_clients(commands, [f"nats://{address}" for address in self.addresses.values()]) as reports:
            for number in range(count):
                await pace(PAUSE_S, why="the clients run between two events")
                print(f"{time.strftime('%X')}.{time.time() % 1 * 1000:03.0f} {event} {number}", flush=True)
                await getattr(self, event)(number)
        return reports


@asynccontextmanager
async def planned_events(kind, folder):
    with deployment(kind, folder) as fleet:
        events = Events(fleet)
        await events.start()
        yield events
