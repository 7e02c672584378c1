"""JetStream clusters whose nodes can be killed and restarted with their stores intact."""

from __future__ import annotations

import shutil
import signal
from collections.abc import AsyncIterator, Collection, Generator, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio

from natsfleet.testing.configuration import format_cluster_block, node_names
from natsfleet.testing.sessions import signal_sessions
from tests.kit.deployments import Deployment, deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client, try_publish
from tests.kit.monitoring import get
from tests.kit.network_namespaces import NetworkNamespaces, network_namespaces
from tests.kit.ports import free_ports
from tests.kit.power_loss import PowerLossSimulator
from tests.kit.servers import Server, ServerKind
from tests.kit.slow_disks import SlowDisk
from tests.kit.wall_clocks import WallClock

ACCOUNTS = """
accounts { APP { jetstream: enabled, users: [{user: app, password: app}] }, SYS { users: [{user: sys, password: sys}] } }
system_account: SYS
no_auth_user: app
"""
FAST_PING_CONFIG = 'ping_interval: "500ms", ping_max: 2, '
"""Route ping settings that detect a partition quickly."""
ENCRYPTED_NODE = "n2"
"""This node encrypts its store, which must be transparent to the other nodes and to clients."""
CONVERGE_TIMEOUT_S = 20.0
"""Time allowed for the nodes to converge on a busy machine."""
RECOVERY_S = 60
"""Time allowed for the nodes to recover from a fault on a busy machine."""


@dataclass(frozen=True, kw_only=True)
class ClusterSettings:
    """What applies to every start of a cluster's nodes."""

    name: str = "C1"
    more: str = ""
    """Added to each node's configuration."""
    jetstream: str = ""
    """Added to each node's `jetstream` block."""
    tags: Mapping[str, str] = field(default_factory=dict)
    """Server tags, by node name."""
    encrypted_node: str = ENCRYPTED_NODE
    monitoring: bool = False
    user: str = ""
    """The user that clients log in as by default."""


MONITORED = ClusterSettings(name="C", more=ACCOUNTS, encrypted_node="", monitoring=True, user="app")
"""A cluster as an operator runs it, with a system account and a monitoring port."""


class JetStreamCluster:
    """The nodes `n1`, `n2` and so on of a deployment. A single node runs without routes.

    `options` maps a node's name to more arguments for its `Server`. `networks` enables partitions.
    """

    def __init__(
        self,
        fleet: Deployment,
        count: int = 3,
        *,
        settings: ClusterSettings = MONITORED,
        options: Mapping[str, Mapping[str, Any]] | None = None,
        networks: NetworkNamespaces | None = None,
    ) -> None:
        self.fleet = fleet
        self.networks = networks
        self.user = settings.user
        self._settings = settings
        self._options = options or {}
        hosts = {name: networks.address(name) if networks else fleet.host(name) for name in node_names(count)}
        self.routes = {name: f"{hosts[name]}:{port}" for name, port in zip(hosts, free_ports(count), strict=True)}
        """The address of each node's route listener."""
        self.power: dict[str, PowerLossSimulator] = {}
        """Power loss simulators, by node name."""
        self.disks: dict[str, SlowDisk] = {}
        """Controls for the latency of the stores, by node name."""
        self.clocks: dict[str, WallClock] = {}
        """Controls for the wall clocks, by node name."""

    @property
    def names(self) -> list[str]:
        """The names of all nodes, running or not."""
        return list(self.routes)

    @property
    def servers(self) -> dict[str, Server]:
        """The nodes that are known to accept clients. A node that is still starting is not among them."""
        return {name: server for name, server in self._started().items() if server.is_ready}

    def _started(self) -> dict[str, Server]:
        return {name: server for name, server in self.fleet.servers.items() if name in self.routes}

    def store(self, name: str) -> Path:
        """Return a node's store directory."""
        return self.fleet.folder / name

    def start(self, *names: str, clustered: bool = True, jetstream: str = "", more: str = "") -> JetStreamCluster:
        """Start or restart these nodes, by default all. `jetstream` and `more` add to the settings for this start only.

        This returns the cluster at once. Awaiting the cluster is short for `wait_listening`.
        """
        for name in names or self.names:
            config = self._config(name, jetstream=jetstream, more=more)
            if clustered and len(self.names) > 1:
                config += self._cluster_block(name)
            self.fleet.start(name, config, **self._server_options(name))
        return self

    def __await__(self) -> Generator[Any, None, None]:
        return self.wait_listening().__await__()

    async def wait_listening(self, *names: str) -> None:
        """Wait until these nodes accept clients, by default all that were started."""
        for server in [self.fleet.servers[name] for name in names or self._started()]:
            if not server.is_ready:
                await trio.to_thread.run_sync(server.wait_ready)

    def _config(self, name: str, *, jetstream: str, more: str) -> str:
        settings = self._settings
        key = f"key: {name}\n" if name == settings.encrypted_node else ""
        store = self.fleet.jetstream(name, f"{key}{settings.jetstream}\n{jetstream}")
        tags = f"server_tags: [{settings.tags[name]}]\n" if name in settings.tags else ""
        return f"{store}{settings.more}\n{more}\n{tags}"

    def _cluster_block(self, name: str) -> str:
        pings = FAST_PING_CONFIG if self.networks is not None else ""
        return format_cluster_block(
            name=self._settings.name, listen=self.routes[name], routes=self.routes.values(), more=pings
        )

    def _server_options(self, name: str) -> dict[str, Any]:
        options: dict[str, Any] = {"monitoring": self._settings.monitoring}
        if simulator := self.power.get(name) or self.disks.get(name) or self.clocks.get(name):
            options["more_environment"] = simulator.environment()
        if self.networks is not None:
            options |= {"listen": f"{self.networks.address(name)}:-1", "network": self.networks.namespace(name)}
        return options | dict(self._options.get(name, {}))

    async def kill(self, *names: str) -> None:
        """Send SIGKILL to all processes of these nodes at once, and wait until they are gone."""
        servers = [self.fleet.servers.pop(name) for name in names]
        _signal(servers, signal.SIGKILL)
        for server in servers:
            await trio.to_thread.run_sync(server.crash)

    async def stop(self, *names: str) -> None:
        """Shut these nodes down gracefully, one after the other."""
        for name in names:
            await self.wait_listening(name)
            await trio.to_thread.run_sync(self.fleet.servers.pop(name).stop)

    def wipe(self, *names: str) -> None:
        """Kill these nodes if they are running, and empty their stores."""
        for name in names:
            self.fleet.kill(name)
            for folder in self.store(name).iterdir():
                shutil.rmtree(folder)

    def pause(self, *names: str) -> None:
        """Freeze these nodes with SIGSTOP."""
        _signal([self.fleet.servers[name] for name in names], signal.SIGSTOP)

    def resume(self, *names: str) -> None:
        """Resume these nodes with SIGCONT."""
        _signal([self.fleet.servers[name] for name in names], signal.SIGCONT)

    @asynccontextmanager
    async def client(self, name: str = "n1", user: str = "") -> AsyncIterator[JetStreamClient]:
        """Connect a JetStream client to a node."""
        server = self.fleet.servers[name]
        await self.wait_listening(name)
        async with jetstream_client(server, user or self.user) as js:
            yield js

    async def wait_healthy(self) -> None:
        """Wait until `/healthz` is ok on every running server of the deployment. They need monitoring ports."""
        errors = {}

        async def is_healthy() -> bool:
            for name in self.fleet.servers:
                errors[name] = (await get(self.fleet[name], "/healthz")).json().get("error")
            return not any(errors.values())

        try:
            await eventually(is_healthy, within_s=RECOVERY_S)
        except AssertionError as error:
            raise AssertionError(f"not healthy: {errors}") from error

    async def wait_for_log(self, name: str, text: str) -> None:
        """Wait until a node has logged `text`."""
        await eventually(lambda: text in self.fleet[name].log_text(), within_s=RECOVERY_S, what=f"{name} to log {text}")

    async def wait_ready(self, *, within_s: float = CONVERGE_TIMEOUT_S) -> None:
        """Wait until the JetStream API responds on every running node."""
        for name in self._started():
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

    async def seed(self, stream: str = "ORDERS", *, at: str = "n1", **config: Any) -> None:
        """Create a stream with 20 messages and wait until every replica has them."""
        await self.wait_healthy()
        async with self.client(at) as js:
            await js.create_stream_when_ready(stream, **config)
            if self.fleet.kind is ServerKind.NATS_SERVER:
                await js.wait_for_stream_interest(f"{stream}.new")
            for number in range(1, 21):
                assert (await js.publish(f"{stream}.new", b"order %d" % number))["seq"] == number

            async def is_replicated() -> bool:
                replicas = (await js.api(f"STREAM.INFO.{stream}")).get("cluster", {}).get("replicas", [])
                return all(replica["current"] and not replica.get("lag") for replica in replicas)

            await eventually(is_replicated, within_s=RECOVERY_S)

    async def check_serving(self, stream: str = "ORDERS", *, at: str = "n1", count: int = 20, deleted: int = 0) -> None:
        """Wait until a stream has `count` messages, then publish one more."""
        async with self.client(at) as js:
            await js.wait_for_messages(stream, count, within_s=RECOVERY_S)
            ack = await eventually(
                lambda: try_publish(js, f"{stream}.new", f"after {count + deleted}"), within_s=RECOVERY_S
            )
            assert ack["seq"] == count + deleted + 1


def _signal(servers: Iterable[Server], signum: int) -> None:
    signal_sessions([server.pid for server in servers], signum)


@asynccontextmanager
async def jetstream_cluster(
    directory: Path,
    *,
    count: int = 3,
    kind: ServerKind = ServerKind.NATSFLEET,
    power_may_fail: bool = False,
    disks_may_stall: bool = False,
    clocks_may_step: bool = False,
    networks: NetworkNamespaces | None = None,
    **settings: Any,
) -> AsyncIterator[JetStreamCluster]:
    """Run a cluster in a deployment of its own for the duration of the block. `settings` are `ClusterSettings`."""
    with deployment(kind, directory) as fleet:
        cluster = JetStreamCluster(fleet, count, settings=ClusterSettings(**settings), networks=networks)
        if power_may_fail:
            cluster.power = {name: PowerLossSimulator(cluster.store(name)) for name in cluster.names}
        if disks_may_stall:
            cluster.disks = {name: SlowDisk(cluster.store(name)) for name in cluster.names}
        if clocks_may_step:
            cluster.clocks = {name: WallClock(cluster.store(name)) for name in cluster.names}
        await cluster.start().wait_ready()
        if kind is ServerKind.NATS_SERVER:
            await cluster.wait_for_all_peers()
        yield cluster


@asynccontextmanager
async def partitionable_cluster(directory: Path, *, count: int = 3, **options: Any) -> AsyncIterator[JetStreamCluster]:
    """Run a cluster that can be partitioned through `networks`. Dead routes are detected within two seconds."""
    with network_namespaces(node_names(count)) as networks:
        async with jetstream_cluster(directory, count=count, networks=networks, **options) as cluster:
            yield cluster
