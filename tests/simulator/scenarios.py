"""Runs a test of a cluster in the simulator, where waiting for an election or a lease takes no real time.

@simulated
async def test_stream_outlives_a_node():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        ...
"""

from __future__ import annotations

import functools
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from typing import Any

import pytest
import trio

from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import ACCOUNTS, ClusterSettings, JetStreamCluster, node_names
from tests.kit.servers import ServerKind
from tests.kit.warm_starts import import_roles
from tests.simulator.edge import Hub, format_hub_config, site_names
from tests.simulator.isolation import simulate
from tests.simulator.marks import Failure
from tests.simulator.nodes import ROUTE_PORT, Node, Surroundings

SEED_VARIABLE = "SIMULATOR_SEED"
VIRTUAL_TIME_MAX_S = 600


class _Scenario:
    """The program of a simulation. Its process runs only this one."""

    surroundings: Surroundings | None = None

    def __init__(self, test: Callable[[], Awaitable[None]], surroundings: Surroundings) -> None:
        self._test, _Scenario.surroundings = test, surroundings

    async def play(self) -> None:
        with trio.move_on_after(VIRTUAL_TIME_MAX_S):
            return await self._test()
        raise Failure(f"the test has not ended within {VIRTUAL_TIME_MAX_S} virtual seconds")

    def finish(self) -> list[str]:
        return []


def simulated(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """The test can take parameters, but no fixture that runs a server or a task."""

    def run(**parameters: Any) -> None:
        import_roles()
        program = functools.partial(_Scenario, functools.partial(test, **parameters))
        outcome = simulate(int(os.environ.get(SEED_VARIABLE, 1)), program)
        print(outcome.log)
        if outcome.failures:
            pytest.fail("\n".join(outcome.failures), pytrace=False)

    return functools.wraps(test)(run)


class _Machines(Deployment):
    def __init__(self, surroundings: Surroundings, count: int) -> None:
        super().__init__(ServerKind.NATSFLEET, surroundings.directory)
        self.nodes = {name: Node(name, surroundings) for name in node_names(count)}

    def __getitem__(self, name: str) -> Node:
        return self.servers[name]

    def start(self, name: str, config: str, **_options: Any) -> None:
        self.kill(name)
        self.servers[name] = node = self.nodes[name]
        node.configure(config)
        node.start()

    def kill(self, name: str) -> None:
        if node := self.servers.pop(name, None):
            node.kill()


class SimulatedCluster(JetStreamCluster):
    """Its nodes have no supervisor and no monitoring port, so they take no signals and no HTTP requests."""

    def __init__(self, surroundings: Surroundings, count: int, settings: ClusterSettings) -> None:
        self._network = surroundings.network
        super().__init__(machines := _Machines(surroundings, count), count, settings=settings)
        self.routes = {name: f"{node.host}:{ROUTE_PORT}" for name, node in machines.nodes.items()}
        self.hub = Hub(machines.nodes.values(), surroundings)
        """Its sites and commands, if `simulated_hub` has made the cluster."""

    async def wait_listening(self, *names: str) -> None:
        nodes = [self.fleet[name] for name in names or self.fleet.servers]
        await eventually(lambda: all(node.is_ready for node in nodes), what="the nodes to accept clients")

    async def kill(self, *names: str) -> None:
        for name in names:
            self.fleet.kill(name)
        await trio.lowlevel.checkpoint()

    async def stop(self, *names: str) -> None:
        for name in names:
            await self.wait_listening(name)
            assert await self.fleet.servers.pop(name).stop(), f"{name} has outlasted its grace period"

    def isolate(self, name: str) -> AbstractContextManager[None]:
        """Hold all bytes between a node and the other nodes. Its clients still reach it."""
        return self._network.cut(*self._network.list_directions(self.fleet[name].interface))

    def cut(self, source: str, target: str) -> AbstractContextManager[None]:
        """Hold the bytes that one node sends to another."""
        return self._network.cut((self.fleet[source].interface, self.fleet[target].interface))

    def pause(self, *names: str) -> None:
        for name in names:
            for role in self.fleet[name].roles.values():
                role.process.pause()

    def resume(self, *names: str) -> None:
        for name in names:
            for role in self.fleet[name].roles.values():
                role.process.resume()


@asynccontextmanager
async def simulated_cluster(*, count: int = 3, **settings: Any) -> AsyncIterator[SimulatedCluster]:
    """Like `jetstream_cluster`, for a test that is `simulated`. `settings` are `ClusterSettings`."""
    assert _Scenario.surroundings, "a test needs the decorator @simulated to start a simulated cluster"
    cluster = SimulatedCluster(_Scenario.surroundings, count, ClusterSettings(**settings))
    await cluster.start().wait_ready()
    yield cluster


@asynccontextmanager
async def simulated_hub(
    *, count: int = 1, sites: int = 1, edge: str = "", more: str = "", site_config: str = ""
) -> AsyncIterator[SimulatedCluster]:
    """Like `simulated_cluster`, with the shipped template and the connected sites `s1`, `s2` and so on in `hub.sites`.

    `edge` is added to the hub's `edge` block, `more` to each of its nodes, and `site_config` to each site.
    """
    config = f"{ACCOUNTS}{format_hub_config(replicas=min(count, 3), edge=edge)}{more}"
    async with simulated_cluster(count=count, more=config, jetstream="domain: hub", user="app") as cluster:
        for name in site_names(sites):
            await cluster.hub.enrol(cluster.hub.add_device(name, more=site_config))
        for site in cluster.hub.sites.values():
            await cluster.hub.wait_connected(site)
        yield cluster
