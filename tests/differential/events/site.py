"""The servers of one case, and the events that happen to them."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import permutations
from typing import Any

import trio

from tests.differential import tiering
from tests.differential.events.cases import AFFECTED, LEAF, SUCCESSOR, SURVIVOR, Case, Event
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.fault_proxy import FaultProxy
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind

STREAM = "S"
HUB_DOMAIN = "hub"
RECOVERY_S = 60.0
ROLE = "nf-jetstream"
SIGNALS = {Event.SIGINT: signal.SIGINT, Event.SIGTERM: signal.SIGTERM, Event.LAME_DUCK: signal.SIGUSR2}
EVERY_SERVER = """
accounts {
    APP { jetstream: enabled, users: [{user: app, password: app}] }
    SYS { users: [{user: sys, password: sys}] }
}
system_account: SYS, no_auth_user: app
lame_duck_grace_period: "1s", lame_duck_duration: "30s"
websocket { listen: "127.0.0.1:-1", no_tls: true }
mqtt { listen: "127.0.0.1:-1" }
"""
BATCHES_OUTLAST_ELECTIONS = 'limits { batch { timeout: "5m" } }'


class Link:
    """A proxy whose connections can be closed, and refused for a while."""

    def __init__(self, target: int) -> None:
        [self.port] = free_ports(1)
        self._target = target
        self._scope = trio.CancelScope()

    async def open(self, nursery: trio.Nursery) -> None:
        self._scope = trio.CancelScope()
        nursery.start_soon(self._serve, self._scope, await trio.open_tcp_listeners(self.port, host="127.0.0.1"))

    async def _serve(self, scope: trio.CancelScope, listeners: list[trio.SocketListener]) -> None:
        with scope:
            await FaultProxy(self._target).run(listeners)

    def cut(self) -> None:
        self._scope.cancel()


class Site:
    """`consumers` names the consumers of the one stream that all waiting clients use."""

    def __init__(self, case: Case, fleet: Deployment, nursery: trio.Nursery, consumers: Sequence[str]) -> None:
        self._topology, self._event = case.topology, case.event
        self._fleet, self._nursery = fleet, nursery
        self._groups = [f"STREAM.{{}}.{STREAM}", *(f"CONSUMER.{{}}.{STREAM}.{name}" for name in consumers)]
        """The API call for the stream and for each consumer, with a gap for the operation."""
        self._links: list[Link] = []
        self._client_node = case.topology.client_node
        self._domain = HUB_DOMAIN if case.topology.has_leafnode else ""

    @property
    def api_prefix(self) -> str:
        return f"$JS.{self._domain}.API" if self._domain else "$JS.API"

    @property
    def client_server(self) -> Server:
        """The server to which clients connect now."""
        return self._fleet[self._client_node]

    @asynccontextmanager
    async def operator(self, user: str = "app") -> AsyncIterator[JetStreamClient]:
        """Connect to a node that survives the event, if there is one."""
        async with jetstream_client(self._fleet[self._topology.nodes[-1]], user) as js:
            yield js

    async def call(self, call: str, **params: Any) -> None:
        """Repeat an API call until it succeeds."""
        async with self.operator() as js:
            await eventually(lambda: js.try_api(call, within_s=2, **params), within_s=RECOVERY_S, what=call)

    async def start(self) -> None:
        """Start the servers and create the stream."""
        if tiering.is_on() and self._fleet.kind is ServerKind.NATSFLEET:
            self._fleet.extend_config = lambda config: tiering.add_tier_to_node(config, self._fleet.folder)
        nodes = self._topology.nodes
        route_ports = dict(zip(nodes, free_ports(len(nodes)), strict=True))
        hub_port, unused_port = free_ports(2)
        routes = {name: [route_ports[name]] for name in nodes}
        for dialer, listener in permutations(nodes, 2):
            is_lost = self._event is Event.LOSE_ROUTES and AFFECTED in (dialer, listener)
            routes[dialer].append(await self._link(route_ports[listener]) if is_lost else route_ports[listener])
        for name in nodes:
            domain = f"\ndomain: {self._domain}" if self._domain else ""
            config = self._fleet.jetstream(name, BATCHES_OUTLAST_ELECTIONS + domain)
            if self._topology.is_cluster:
                urls = ", ".join(f'"nats://127.0.0.1:{port}"' for port in routes[name][1:])
                # A node must not learn an address that leads around the links.
                advertise = f'advertise: "127.0.0.1:{unused_port}"' if self._event is Event.LOSE_ROUTES else ""
                config += (
                    f'cluster {{ name: C, listen: "127.0.0.1:{route_ports[name]}", routes: [{urls}]\n{advertise} }}\n'
                )
            if self._topology.has_leafnode:
                port = hub_port if name == self._topology.entry else -1
                config += f'leafnodes {{ listen: "127.0.0.1:{port}", no_advertise: true }}\n'
            await trio.to_thread.run_sync(self._fleet.start, name, EVERY_SERVER + config)
        await self._wait_listening()
        if self._topology.has_leafnode:
            port = await self._link(hub_port) if self._event is Event.LOSE_LEAFNODE else hub_port
            remote = f'leafnodes {{ remotes: [{{url: "nats://app:app@127.0.0.1:{port}", account: APP}}] }}\n'
            config = EVERY_SERVER + self._fleet.jetstream(LEAF, f"domain: {LEAF}") + remote
            await trio.to_thread.run_sync(self._fleet.start, LEAF, config)
            await self._wait_listening()
        stream = {"subjects": [f"{STREAM}.>"], "allow_atomic": True, "allow_batched": True}
        if tiering.is_on():
            stream = tiering.add_tier_to_stream(stream)
        await self.call(f"STREAM.CREATE.{STREAM}", name=STREAM, num_replicas=len(nodes), **stream)

    async def _link(self, target: int) -> int:
        self._links.append(link := Link(target))
        await link.open(self._nursery)
        return link.port

    async def _wait_listening(self) -> None:
        for server in self._fleet.servers.values():
            await trio.to_thread.run_sync(server.wait_ready)

    async def place_leaders(self) -> None:
        """Give every leadership to the same node in each run."""
        if self._topology.is_cluster:
            await eventually(self._try_to_place_meta_leader, within_s=RECOVERY_S, what="the meta leader to move")
            await self._move_leaders(AFFECTED)
        await self.wait_for_service()

    async def are_leaders_in_place(self) -> bool:
        async with self.operator() as js:
            return {await self._leader(js, group) for group in self._groups} == {AFFECTED}

    async def _try_to_place_meta_leader(self) -> bool:
        async with self.operator("sys") as js:
            response = await js.request(f"$SYS.REQ.SERVER.{js.client.info['server_id']}.JSZ")
            if response.payload and response.json()["data"].get("meta_cluster", {}).get("leader") == SUCCESSOR:
                return True
            await js.try_api("META.LEADER.STEPDOWN", within_s=1, placement={"preferred": SUCCESSOR})
            return False

    async def _move_leaders(self, node: str) -> None:
        async def try_to_move(js: JetStreamClient, group: str) -> bool:
            leader = await self._leader(js, group)
            if leader not in ("", node):
                await js.try_api(group.format("LEADER.STEPDOWN"), within_s=1, placement={"preferred": node})
            return leader == node

        async def move(group: str) -> None:
            async with self.operator() as js:
                await eventually(partial(try_to_move, js, group), within_s=RECOVERY_S, what=f"{node} to lead {group}")

        # On natsfleet the consumers move with their stream, so that there is only one step-down.
        await move(self._groups[0])
        async with trio.open_nursery() as nursery:
            for group in self._groups[1:]:
                nursery.start_soon(move, group)

    async def _leader(self, js: JetStreamClient, group: str) -> str:
        """Return an empty string while there is no leader."""
        info = await js.try_api(group.format("INFO"), within_s=1, domain=self._domain)
        if info and not self._topology.is_cluster:
            return AFFECTED
        return str(info.get("cluster", {}).get("leader", ""))

    async def _wait_for_leaders(self, js: JetStreamClient, *, other_than: str = "") -> None:
        async def is_led(group: str) -> bool:
            return await self._leader(js, group) not in ("", other_than)

        for group in self._groups:
            await eventually(partial(is_led, group), within_s=RECOVERY_S, what=f"a leader of {group}")

    async def wait_for_service(self) -> None:
        """Wait until the clients can reach the stream and the consumers that are left."""
        async with jetstream_client(self.client_server) as js:
            await self._wait_for_leaders(js)

    async def cause_event(self) -> None:
        """Cause the event, and return once the clients have a server to connect to."""
        server = self._fleet[AFFECTED]
        match self._event:
            case Event.SIGINT | Event.SIGTERM | Event.LAME_DUCK:
                server.signal(SIGNALS[self._event])
                await trio.to_thread.run_sync(partial(server.wait_exit, within_s=RECOVERY_S))
                await self._replace_affected_node()
            case Event.KILL:
                # Frozen first, so that no process sees another one die and says goodbye.
                for pid in server.descendants():
                    os.kill(pid, signal.SIGSTOP)
                await trio.to_thread.run_sync(self._fleet.kill, AFFECTED)
                await self._replace_affected_node()
            case Event.KILL_ROLE:
                os.kill(victim := server.role_pid(ROLE), signal.SIGKILL)
                await eventually(lambda: server.find_role_pid(ROLE) not in (None, victim), what="the role's restart")
            case Event.STEP_DOWN:
                await self._move_leaders(SUCCESSOR)
            case Event.DELETE_CONSUMER:
                while len(self._groups) > 1:
                    await self.call(self._groups.pop().format("DELETE"))
            case Event.DELETE_STREAM:
                await self.call(self._groups[0].format("DELETE"))
                self._groups.clear()
            case Event.LOSE_ROUTES | Event.LOSE_LEAFNODE:
                await self._interrupt_links()

    async def _replace_affected_node(self) -> None:
        if not self._topology.is_cluster:
            await trio.to_thread.run_sync(self._fleet.restart, AFFECTED)
            await self._wait_listening()
        elif self._client_node == AFFECTED:
            self._client_node = SURVIVOR

    async def _interrupt_links(self) -> None:
        """Routes return after the others have elected leaders, and a leafnode once its clients miss the hub."""
        for link in self._links:
            link.cut()
        if self._event is Event.LOSE_ROUTES:
            async with self.operator() as js:
                await self._wait_for_leaders(js, other_than=AFFECTED)
        else:
            async with jetstream_client(self.client_server) as js:

                async def is_cut_off() -> bool:
                    return not await js.is_available(domain=self._domain)

                await eventually(is_cut_off, within_s=RECOVERY_S, what="the leafnode to lose its hub")
        for link in self._links:
            await link.open(self._nursery)
        if self._event is Event.LOSE_ROUTES:
            async with jetstream_client(self._fleet[AFFECTED]) as js:
                await self._wait_for_leaders(js, other_than=AFFECTED)
