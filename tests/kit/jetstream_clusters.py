"""JetStream clusters whose nodes can be killed and restarted with their stores intact."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import ClusterJetStreamClient, JetStreamClient
from tests.kit.network_namespaces import NetworkNamespaces, network_namespaces
from tests.kit.ports import free_ports
from tests.kit.power_loss import PowerLossSimulator
from tests.kit.raw_client import raw_client
from tests.kit.servers import FREE_PORT, Server, ServerKind, start_server
from tests.kit.slow_disks import SlowDisk
from tests.kit.wall_clocks import WallClock

FAST_PING_CONFIG = 'ping_interval: "500ms", ping_max: 2, '
"""Route ping settings that detect a partition quickly."""
ENCRYPTED_NODE = "n2"
"""This node encrypts its store, which must be transparent to the other nodes and to clients."""
CONVERGE_TIMEOUT_S = 20.0
"""Time allowed for the nodes to converge on a busy machine."""


class JetStreamCluster:
    """A cluster of nodes named `n1`, `n2` and so on. `tags` maps node names to server tags.

    `more` is added to every node's configuration, and `jetstream` to its `jetstream` block. `networks` enables
    partitions.
    """

    def __init__(
        self,
        directory: Path,
        *,
        count: int,
        kind: ServerKind,
        more: str,
        jetstream: str,
        tags: dict[str, str],
        networks: NetworkNamespaces | None,
    ) -> None:
        self.networks = networks
        self._directory = directory
        self._kind = kind
        self._more = more
        self._jetstream = jetstream
        self._tags = tags
        self._ports = dict(zip((f"n{number}" for number in range(1, count + 1)), free_ports(count), strict=True))
        self.servers: dict[str, Server] = {}
        self.power: dict[str, PowerLossSimulator] = {}
        """Power loss simulators, by node name."""
        self.disks: dict[str, SlowDisk] = {}
        """Controls for the latency of the stores, by node name."""
        self.clocks: dict[str, WallClock] = {}
        """Controls for the wall clocks, by node name."""
        self.builds: dict[str, Path] = {}
        """The virtual environment of another build, by node name. It applies from the node's next start."""

    @property
    def names(self) -> list[str]:
        """The names of all nodes, running or not."""
        return list(self._ports)

    def store(self, name: str) -> Path:
        """Return a node's store directory."""
        return self._directory / name

    def _host(self, name: str) -> str:
        return self.networks.address(name) if self.networks is not None else "127.0.0.1"

    def _start(self, name: str) -> Server:
        networks = self.networks
        return start_server(
            self._kind,
            config=self._config(name),
            more_environment=self._environment(name),
            build=self.builds.get(name),
            listen=FREE_PORT if networks is None else f"{self._host(name)}:-1",
            network="" if networks is None else networks.namespace(name),
        )

    def _config(self, name: str) -> str:
        routes = ", ".join(f'"nats://{self._host(name)}:{port}"' for name, port in self._ports.items())
        pings = FAST_PING_CONFIG if self.networks is not None else ""
        key = f"key: {name}\n" if name == ENCRYPTED_NODE else ""
        return (
            f'server_name: {name}\njetstream {{ store_dir: "{self.store(name)}"\n{key}{self._jetstream} }}\n{self._more}\n'
            f'cluster {{ {pings}name: C1, listen: "{self._host(name)}:{self._ports[name]}", routes: [{routes}] }}\n'
            + (f"server_tags: [{self._tags[name]}]\n" if name in self._tags else "")
        )

    def _environment(self, name: str) -> dict[str, str]:
        simulator = self.power.get(name) or self.disks.get(name) or self.clocks.get(name)
        return simulator.environment() if simulator is not None else {}

    async def start(self, *names: str) -> None:
        """Start these nodes concurrently and wait until they are ready."""

        async def start(name: str) -> None:
            self.servers[name] = await trio.to_thread.run_sync(self._start, name)

        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(start, name)

    async def kill(self, *names: str) -> None:
        """Send SIGKILL to all processes of these nodes."""
        servers = [self.servers.pop(name) for name in names]
        self._signal(servers, signal.SIGKILL)
        for server in servers:
            await trio.to_thread.run_sync(server.discard)

    async def stop(self, name: str) -> None:
        """Shut a node down gracefully."""
        await trio.to_thread.run_sync(self.servers.pop(name).stop)

    def pause(self, *names: str) -> None:
        """Freeze these nodes with SIGSTOP."""
        self._signal([self.servers[name] for name in names], signal.SIGSTOP)

    def resume(self, *names: str) -> None:
        """Resume these nodes with SIGCONT."""
        self._signal([self.servers[name] for name in names], signal.SIGCONT)

    def _signal(self, servers: list[Server], signum: int) -> None:
        for pid in [pid for server in servers for pid in server.descendants()]:
            with suppress(ProcessLookupError):
                os.kill(pid, signum)

    @asynccontextmanager
    async def client(self, name: str) -> AsyncIterator[JetStreamClient]:
        """Connect a JetStream client to a node."""
        async with raw_client(self.servers[name]) as client:
            js = ClusterJetStreamClient(await client.connect(headers=True, no_responders=True))
            await js.open()
            yield js

    async def wait_ready(self, *, within_s: float = CONVERGE_TIMEOUT_S) -> None:
        """Wait until the JetStream API responds on every running node."""
        for name in self.servers:
            async with self.client(name) as js:
                await eventually(
                    lambda js=js: js.is_available(), within_s=within_s, what=f"a JetStream API response from {name}"
                )  # type: ignore[misc]

    async def wait_for_all_peers(self) -> None:
        """Wait until replicas can be placed on all nodes. nats-server responds before it has discovered every peer."""
        async with self.client(self.names[0]) as js:

            async def try_create() -> bool:
                replicas = 5 if len(self.names) == 5 else 3
                return "error" not in await js.api_unchecked("STREAM.CREATE.FIRST", name="FIRST", num_replicas=replicas)

            await eventually(try_create, within_s=CONVERGE_TIMEOUT_S, what="a stream on all nodes")
            await js.api("STREAM.DELETE.FIRST")

    async def cluster_info(self, stream: str, *, via: str) -> dict[str, Any]:
        """Return a stream's leader and replicas, queried through the node `via`."""
        async with self.client(via) as js:
            cluster: dict[str, Any] = (await js.api(f"STREAM.INFO.{stream}"))["cluster"]
            return cluster

    async def _try_cluster_info(self, js: JetStreamClient, stream: str) -> dict[str, Any]:
        """Like `cluster_info`, but return an empty dict if the request fails."""
        cluster: dict[str, Any] = (await js.try_api(f"STREAM.INFO.{stream}")).get("cluster", {})
        return cluster

    async def wait_for_new_leader(self, stream: str, *, via: str, excluding: Collection[str]) -> str:
        """Wait until the stream has a leader that is not in `excluding`, and return its name."""

        async def leader() -> str:
            async with self.client(via) as js:
                info = await js.try_api(f"STREAM.INFO.{stream}")
                name = str(info.get("cluster", {}).get("leader", ""))
                return "" if name in excluding else name

        return await eventually(
            leader, within_s=CONVERGE_TIMEOUT_S, what=f"a leader of {stream} other than {excluding}"
        )

    async def transfer_leadership(self, stream: str, *, to: str, via: str) -> None:
        """Request step-downs until the node `to` leads the stream."""

        async def is_leader() -> bool:
            async with self.client(via) as js:
                # After a fault, `via` may not have its route to the leader yet, and the request is then lost.
                await js.try_api(f"STREAM.LEADER.STEPDOWN.{stream}", placement={"preferred": to})
                return (await self._try_cluster_info(js, stream)).get("leader") == to

        await eventually(is_leader, within_s=CONVERGE_TIMEOUT_S, what=f"{to} to lead {stream}")

    async def wait_caught_up(self, stream: str, *, via: str, count: int = 3) -> None:
        """Wait until all replicas of a stream are current and no move is pending."""

        async def all_current() -> bool:
            async with self.client(via) as js:
                info = await self._try_cluster_info(js, stream)
            replicas = info.get("replicas", [])
            return (
                "desired" not in info and len(replicas) == count - 1 and all(replica["current"] for replica in replicas)
            )

        await eventually(all_current, within_s=CONVERGE_TIMEOUT_S, what=f"all replicas of {stream} to be current")


@asynccontextmanager
async def jetstream_cluster(
    directory: Path,
    *,
    count: int = 3,
    kind: ServerKind = ServerKind.NATSFLEET,
    more: str = "",
    jetstream: str = "",
    tags: dict[str, str] | None = None,
    power_may_fail: bool = False,
    disks_may_stall: bool = False,
    clocks_may_step: bool = False,
    networks: NetworkNamespaces | None = None,
) -> AsyncIterator[JetStreamCluster]:
    """Run a JetStream cluster for the duration of the block."""
    cluster = JetStreamCluster(
        directory, count=count, kind=kind, more=more, jetstream=jetstream, tags=tags or {}, networks=networks
    )
    if power_may_fail:
        cluster.power = {name: PowerLossSimulator(cluster.store(name)) for name in cluster.names}
    if disks_may_stall:
        cluster.disks = {name: SlowDisk(cluster.store(name)) for name in cluster.names}
    if clocks_may_step:
        cluster.clocks = {name: WallClock(cluster.store(name)) for name in cluster.names}
    try:
        await cluster.start(*cluster.names)
        await cluster.wait_ready()
        if kind is ServerKind.NATS_SERVER:
            await cluster.wait_for_all_peers()
        yield cluster
    finally:
        with trio.CancelScope(shield=True):
            for name, server in cluster.servers.items():
                print(f"--- {name}\n{server.log_text()[-3000:]}")
                await trio.to_thread.run_sync(server.discard)


@asynccontextmanager
async def partitionable_cluster(directory: Path, *, count: int = 3, **options: Any) -> AsyncIterator[JetStreamCluster]:
    """Run a cluster that can be partitioned through `networks`. Dead routes are detected within two seconds."""
    with network_namespaces(f"n{number}" for number in range(1, count + 1)) as networks:
        async with jetstream_cluster(directory, count=count, networks=networks, **options) as cluster:
            yield cluster
