"""Clusters whose nodes keep streams together: each can be killed and started again with what it has on disk."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import Asker, PatientAsker
from tests.kit.ports import free_ports
from tests.kit.power_losses import Power
from tests.kit.rawclient import raw_client
from tests.kit.separate_networks import SeparateNetworks, separate_networks
from tests.kit.servers import FREE_PORT, Server, ServerKind, start_server

PINGS = 'ping_interval: "500ms", ping_max: 2, '
"""Of routes between nodes that may be parted."""
ENCRYPTED = "n2"
"""The node that encrypts its files. Nobody else may notice."""
AGREE_S = 20.0
"""How long nodes may take to agree on something, on a busy machine."""


class StreamCluster:
    """Nodes `n1`, `n2` and so on, by name. `tags` are those of each.

    `more` goes into the configuration of all, `jetstream` into that block of it. With `networks` nodes can be parted.
    """

    def __init__(
        self, folder: Path, *, count: int, kind: ServerKind, more: str, jetstream: str, tags: dict[str, str],
        networks: SeparateNetworks | None,
    ) -> None:  # fmt: skip
        self.networks = networks
        self._folder = folder
        self._kind = kind
        self._more = more
        self._jetstream = jetstream
        self._tags = tags
        self._ports = dict(zip((f"n{number}" for number in range(1, count + 1)), free_ports(count), strict=True))
        self.servers: dict[str, Server] = {}
        self.power: dict[str, Power] = {}
        """Of nodes whose unsynced writes can be undone."""

    @property
    def names(self) -> list[str]:
        """All nodes, whether they run or not."""
        return list(self._ports)

    def store(self, name: str) -> Path:
        """Where a node keeps what it has."""
        return self._folder / name

    def _host(self, name: str) -> str:
        return self.networks.address(name) if self.networks is not None else "127.0.0.1"

    def _start(self, name: str) -> Server:
        networks = self.networks
        return start_server(
            self._kind, config=self._config(name), more_environment=self._environment(name),
            listen=FREE_PORT if networks is None else f"{self._host(name)}:-1",
            network="" if networks is None else networks.namespace(name),
        )  # fmt: skip

    def _config(self, name: str) -> str:
        routes = ", ".join(f'"nats://{self._host(name)}:{port}"' for name, port in self._ports.items())
        pings = PINGS if self.networks is not None else ""
        key = f"key: {name}\n" if name == ENCRYPTED else ""
        return (
            f'server_name: {name}\njetstream {{ store_dir: "{self.store(name)}"\n{key}{self._jetstream} }}\n{self._more}\n'
            f'cluster {{ {pings}name: C1, listen: "{self._host(name)}:{self._ports[name]}", routes: [{routes}] }}\n'
            + (f"server_tags: [{self._tags[name]}]\n" if name in self._tags else "")
        )

    def _environment(self, name: str) -> dict[str, str]:
        return self.power[name].environment() if name in self.power else {}

    async def start(self, *names: str) -> None:
        """Starts these nodes side by side, and waits until each serves."""

        async def start(name: str) -> None:
            self.servers[name] = await trio.to_thread.run_sync(self._start, name)

        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(start, name)

    async def kill(self, *names: str) -> None:
        """Kills all processes of these nodes at once."""
        servers = [self.servers.pop(name) for name in names]
        self._signal(servers, signal.SIGKILL)
        for server in servers:
            await trio.to_thread.run_sync(server.discard)

    async def stop(self, name: str) -> None:
        """Has a node end in peace."""
        await trio.to_thread.run_sync(self.servers.pop(name).stop)

    def pause(self, *names: str) -> None:
        """These nodes do nothing any more until they are resumed."""
        self._signal([self.servers[name] for name in names], signal.SIGSTOP)

    def resume(self, *names: str) -> None:
        """They go on as if nothing had been."""
        self._signal([self.servers[name] for name in names], signal.SIGCONT)

    def _signal(self, servers: list[Server], number: int) -> None:
        for pid in [pid for server in servers for pid in server.descendants()]:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    @asynccontextmanager
    async def asker(self, name: str) -> AsyncIterator[Asker]:
        """A client of a node."""
        async with raw_client(self.servers[name]) as client:
            js = PatientAsker(await client.connect(headers=True, no_responders=True))
            await js.open()
            yield js

    async def ready(self, *, within_s: float = AGREE_S) -> None:
        """Waits until requests about streams are answered."""
        for name in self.servers:
            async with self.asker(name) as js:
                await eventually(lambda js=js: js.is_served(), within_s=within_s, what=f"{name}: an answer")  # type: ignore[misc]

    async def takes_streams(self) -> None:
        """Waits until streams can have replicas on all nodes: nats-server answers before it has found them all."""
        async with self.asker(self.names[0]) as js:

            async def is_made() -> bool:
                replicas = 5 if len(self.names) == 5 else 3
                return "error" not in await js.answer("STREAM.CREATE.FIRST", name="FIRST", num_replicas=replicas)

            await eventually(is_made, within_s=AGREE_S, what="a stream on all nodes")
            await js.api("STREAM.DELETE.FIRST")

    async def cluster_of(self, stream: str, *, asked: str) -> dict[str, Any]:
        """Who has a stream."""
        async with self.asker(asked) as js:
            cluster: dict[str, Any] = (await js.api(f"STREAM.INFO.{stream}"))["cluster"]
            return cluster

    async def _seen(self, js: Asker, stream: str) -> dict[str, Any]:
        """The same; nothing while nobody can tell."""
        cluster: dict[str, Any] = (await js.try_api(f"STREAM.INFO.{stream}")).get("cluster", {})
        return cluster

    async def another_leader(self, stream: str, *, asked: str, than: Collection[str]) -> str:
        """Waits until another node leads a stream."""

        async def leader() -> str:
            async with self.asker(asked) as js:
                found = await js.try_api(f"STREAM.INFO.{stream}")
                name = str(found.get("cluster", {}).get("leader", ""))
                return "" if name in than else name

        return await eventually(leader, within_s=AGREE_S, what=f"another leader of {stream} than {than}")

    async def hand_over(self, stream: str, *, to: str, asked: str) -> None:
        """Has a node lead a stream, as soon as it can."""

        async def leads() -> bool:
            async with self.asker(asked) as js:
                await js.answer(f"STREAM.LEADER.STEPDOWN.{stream}", placement={"preferred": to})
                return (await self._seen(js, stream)).get("leader") == to

        await eventually(leads, within_s=AGREE_S, what=f"{to} to lead {stream}")

    async def caught_up(self, stream: str, *, asked: str, count: int = 3) -> None:
        """Waits until all replicas of a stream have everything, and none is about to move."""

        async def all_current() -> bool:
            async with self.asker(asked) as js:
                found = await self._seen(js, stream)
            replicas = found.get("replicas", [])
            return (
                "desired" not in found
                and len(replicas) == count - 1
                and all(replica["current"] for replica in replicas)
            )

        await eventually(all_current, within_s=AGREE_S, what=f"all replicas of {stream} to be current")


@asynccontextmanager
async def stream_cluster(
    folder: Path, *, count: int = 3, kind: ServerKind = ServerKind.OURS, more: str = "", jetstream: str = "",
    tags: dict[str, str] | None = None, power_may_fail: bool = False, networks: SeparateNetworks | None = None,
) -> AsyncIterator[StreamCluster]:  # fmt: skip
    """A cluster that serves streams, and of which nothing is left afterwards."""
    cluster = StreamCluster(
        folder, count=count, kind=kind, more=more, jetstream=jetstream, tags=tags or {}, networks=networks
    )
    if power_may_fail:
        cluster.power = {name: Power(cluster.store(name)) for name in cluster.names}
    try:
        await cluster.start(*cluster.names)
        await cluster.ready()
        if kind is ServerKind.REAL:
            await cluster.takes_streams()
        yield cluster
    finally:
        with trio.CancelScope(shield=True):
            for name, server in cluster.servers.items():
                print(f"--- {name}\n{server.log_text()[-3000:]}")
                await trio.to_thread.run_sync(server.discard)


@asynccontextmanager
async def parted_cluster(folder: Path, *, count: int = 3) -> AsyncIterator[StreamCluster]:
    """The same, of nodes that can be parted (`StreamCluster.networks`). Silent routes are noticed within two seconds."""
    with separate_networks(f"n{number}" for number in range(1, count + 1)) as networks:
        async with stream_cluster(folder, count=count, networks=networks) as cluster:
            yield cluster
