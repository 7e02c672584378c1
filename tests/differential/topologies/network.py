"""Runs a topology's servers, and observes who receives each message and reply."""

from __future__ import annotations

import asyncio
import tempfile
from collections import defaultdict, deque
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeAlias

from natsfleet.shared.telemetry.boundary import REPORT_FILE_VARIABLE
from tests.differential.topologies.configuration import Configuration
from tests.differential.topologies.connections import TIMEOUT_S, Connection, Message, Proxy
from tests.differential.topologies.model import SUBJECTS, Client, Cluster, Permissions, Topology
from tests.kit.eventually import eventually, pace
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind

ROUTES_PER_PEER = 4
"""The default pool, and the system account's route."""
RECENT_S = 2.2
"""Gateways prefix a reply subject that was subscribed within the last two seconds."""
LAST_LINES_S = 1.0
"""A server that fails to start closes its listeners before it logs the cause."""
QUIET_S = 0.03
PASSES_MAX = 50
SPARE_PORTS_MIN = 500
"""A port is reused only after this many others, so that no connection reaches the listener of a killed server."""
_spare_ports: deque[int] = deque()


class Event(NamedTuple):
    """A request or its reply has arrived. `receiver` is `CLIENT/SUBSCRIPTION`, or a queue group, which does not reply."""

    publisher: str
    subject: str
    kind: str
    receiver: str
    received_as: str = ""


Observation: TypeAlias = list[Event]


class ReferenceStartError(Exception):
    """A network of nats-servers alone has failed to start, which says nothing about natsfleet."""


class Network:
    """The running servers and clients of a topology."""

    def __init__(self, topology: Topology, stack: AsyncExitStack) -> None:
        self._topology = topology
        self._stack = stack
        self._ports = defaultdict(
            lambda: _spare_ports.popleft() if len(_spare_ports) > SPARE_PORTS_MIN else free_ports(1)[0]
        )
        stack.callback(lambda: _spare_ports.extend(self._ports.values()))
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="natsfleet-topology-")))
        self.internal_errors = folder / "internal-errors"
        self._configuration = Configuration(topology, folder, lambda *listener: self._ports[listener])
        self._servers: dict[str, Server] = {}
        self._monitors: dict[str, Connection] = {}
        self._clients: dict[Client, Connection] = {}
        self._proxies: list[Proxy] = []
        self.rounds: list[Observation] = []
        """A message that arrives late is still added to its own round."""

    async def start(self) -> None:
        try:
            await self._start()
        except AssertionError as error:
            names = {name for cluster in self._topology.clusters for name in cluster.servers}
            if names <= set(self._topology.nats_servers):
                raise ReferenceStartError from error
            raise

    async def _start(self) -> None:
        topology = self._topology
        if topology.resolver == "url":
            web = await asyncio.start_server(self._serve_jwt, "127.0.0.1", self._ports["", "accounts"])
            self._stack.callback(web.close)
        for name in topology.cluster(topology.cut.cluster).servers if topology.cut else ():
            self._proxies.append(proxy := Proxy(self._ports[name, "proxy"], self._ports[name, topology.cut.listener]))
            await proxy.open()
            self._stack.callback(proxy.cut)
        for cluster in topology.clusters:
            for index, name in enumerate(cluster.servers):
                self._servers[name] = server = Server(
                    ServerKind.NATS_SERVER if name in topology.nats_servers else ServerKind.NATSFLEET,
                    config=self._configuration.text(cluster, index),
                    listen=f"127.0.0.1:{self._ports[name, 'clients']}",
                    more_environment={REPORT_FILE_VARIABLE: str(self.internal_errors)},
                )
                self._stack.push_async_callback(asyncio.to_thread, _remove, server)
                self._monitors[name] = await self._connect(cluster, index, "sys", "SYS", Permissions())
        await self._wait_for_links()
        for client in topology.clients:
            cluster = topology.cluster(client.cluster)
            self._clients[client] = await self._connect(
                cluster, client.server, client.name, client.account, client.permissions
            )
            if topology.old_inboxes:
                self._open_inbox(client, "*")
        self._subscribe("always", "before")
        await pace(RECENT_S * topology.old_inboxes, why="the reply subjects age")

    async def cut_and_restore(self) -> None:
        """Cut the link, change subscriptions meanwhile, and wait until the link is back."""
        for proxy in self._proxies:
            proxy.cut()
        await self._settle()
        for client, connection in self._clients.items():
            for number, subscription in enumerate(client.subscriptions):
                if subscription.period == "before":
                    connection.unsubscribe(str(number))
        self._subscribe("after")
        await self._settle()
        for proxy in self._proxies:
            await proxy.open()
        await self._wait_for_links()
        await pace(RECENT_S * self._topology.old_inboxes, why="the reply subjects age")

    async def probe(self) -> None:
        """Add a round in which every client sends a request to every subject."""
        number = len(self.rounds)
        self.rounds.append([])
        if not self._topology.old_inboxes:
            for client in self._clients:
                self._open_inbox(client, str(number))
            await self._settle()
        for client, connection in self._clients.items():
            for subject in SUBJECTS:
                connection.publish(subject, f"{number} {client.name} {subject}", f"_INBOX.{client.name}.{number}")
        await self._settle()

    def logs(self) -> str:
        return "\n".join(
            f"--- {name} ({each.kind.value})\n{each.log_text()[-1500:]}" for name, each in self._servers.items()
        )

    async def _connect(
        self, cluster: Cluster, index: int, user: str, account: str, permissions: Permissions
    ) -> Connection:
        connection = self._stack.enter_context(closing(Connection()))
        login = self._configuration.login(cluster, user, account, permissions)
        await connection.open(self._ports[cluster.server(index), "clients"], login)
        return connection

    def _subscribe(self, *periods: str) -> None:
        for client, connection in self._clients.items():
            for number, each in enumerate(client.subscriptions):
                if each.period in periods:
                    connection.subscribe(
                        str(number), each.subject, partial(self._on_request, client, number), each.queue
                    )

    def _open_inbox(self, client: Client, suffix: str) -> None:
        self._clients[client].subscribe(f"inbox{suffix}", f"_INBOX.{client.name}.{suffix}", self._on_reply)

    def _on_request(self, client: Client, subscription: int, message: Message) -> None:
        number, publisher, subject = message.payload.split()
        if queue := client.subscriptions[subscription].queue:
            self.rounds[int(number)].append(Event(publisher, subject, "queue", queue))
            return
        receiver = f"{client.name}/{subscription}"
        self.rounds[int(number)].append(Event(publisher, subject, "message", receiver, message.subject))
        self._clients[client].publish(message.reply, f"{message.payload} {receiver} {message.subject}")

    def _on_reply(self, message: Message) -> None:
        number, publisher, subject, receiver, received_as = message.payload.split()
        self.rounds[int(number)].append(Event(publisher, subject, "reply", receiver, received_as))

    async def _settle(self) -> None:
        """Wait until every server has answered a PING, after a pause, without any further message having arrived."""
        for _ in range(PASSES_MAX):
            before = sum(map(len, self.rounds))
            await pace(QUIET_S, why="a quiet period ends the round")
            await asyncio.gather(*(each.flush() for each in (*self._clients.values(), *self._monitors.values())))
            if sum(map(len, self.rounds)) == before:
                return
        raise AssertionError("messages keep arriving")

    async def _wait_for_links(self) -> None:
        for cluster in self._topology.clusters:
            for name in cluster.servers:

                async def is_linked(cluster: Cluster = cluster, name: str = name) -> bool:
                    return await self._has_all_links(cluster, name)

                await eventually(is_linked, within_s=TIMEOUT_S)
        await self._settle()

    async def _has_all_links(self, cluster: Cluster, name: str) -> bool:
        topology, monitor = self._topology, self._monitors[name].monitor
        if "gateway" in topology.listeners(cluster):
            outbound = (await monitor("GATEWAYZ")).get("outbound_gateways") or {}
            if len(outbound) != len(topology.supercluster) - 1:
                return False
        leafnodes = len(cluster.remotes) + sum(
            cluster.server(index + remote.offset) == name
            for leaf in topology.leaves_of(cluster)
            for remote in leaf.remotes
            for index in range(leaf.size)
        )
        varz = await monitor("VARZ")
        return (varz.get("routes"), varz.get("leafnodes")) == (ROUTES_PER_PEER * (cluster.size - 1), leafnodes)

    async def _serve_jwt(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError):
            key = (await reader.readuntil(b"\r\n\r\n")).split()[1][1:].decode()
            jwt = self._configuration.account_jwts.get(key, "")
            status = "404 Not Found" if key and not jwt else "200 OK"
            writer.write(f"HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len(jwt)}\r\n\r\n{jwt}".encode())


def _remove(server: Server) -> None:
    """Kill a server, and wait until its ports are free."""
    server.kill()
    server.assert_no_processes_left()
    server.discard()


@asynccontextmanager
async def running_networks(*topologies: Topology) -> AsyncIterator[list[Network]]:
    """Run the topologies side by side."""
    async with AsyncExitStack() as stack:
        networks = [Network(topology, stack) for topology in topologies]
        try:
            async with asyncio.TaskGroup() as tasks:
                for network in networks:
                    tasks.create_task(network.start())
            yield networks
            for network in networks:
                assert not network.internal_errors.exists(), network.internal_errors.read_text()
        except Exception as error:
            await pace(LAST_LINES_S, why="the servers log the cause")
            error.add_note("\n".join(network.logs() for network in networks))
            raise
