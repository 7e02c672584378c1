"""The connections that give a node its shape, and the peers that join it.

Each method returns once the server shows the effect on the wire, and raises TimeoutError if it never does.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import itertools
import socket
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Literal, TypeAlias

from bench.comparison.topologies import HOST
from bench.router_shapes.node import CLUSTER, Node
from bench.router_shapes.shapes import MAIN_ACCOUNT, MAIN_USER, Member, Shape
from bench.router_shapes.wires import Wire, Wires, encode_line, encode_login
from bench.shapes.connection import encode_publish

PeerKind: TypeAlias = Literal["route", "gateway", "leafnode"]
_LOGINS_AT_ONCE = 100
_VERSION = "2.15.1"
_POLL_S = 0.01
_INTEREST_BEGINS, _INTEREST_ENDS = 2, 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """Another server. `wires[0]` receives the node's interest, and `wires[-1]` its messages."""

    kind: PeerKind
    wires: Sequence[Wire]
    members: Sequence[Member]


class Crowd:
    """All connections of a shape. The first of `clients` is the large one, if the shape has one."""

    def __init__(self, node: Node, shape: Shape) -> None:
        self.wires = Wires(node.timeout_s)
        self.members = [*shape.list_clients(), *shape.list_leafnodes()]
        self.clients: list[Wire] = []
        self.leafnodes: list[Wire] = []
        self._node = node
        self._shape = shape
        self._peer_numbers = itertools.count()
        self._listeners = contextlib.ExitStack()

    def reset(self) -> None:
        """Close every socket without waiting for the server."""
        self.wires.close_all()
        self._listeners.close()
        self.clients, self.leafnodes = [], []

    def fill(self) -> None:
        """Connect all clients and leafnodes, and subscribe."""
        clients, leafnodes = self.members[: self._shape.clients], self.members[self._shape.clients :]
        self.clients = self._log_in(clients, self._node.server.load_port, lambda each: encode_login(each.user))
        self.leafnodes = self._log_in(leafnodes, self._node.leafnode_port, lambda each: _encode_leaf_login(each.name))
        for wire, member in zip(self.clients, clients, strict=True):
            self.wires.send(wire, _encode_each("SUB {subject} {number}", [member]))
        for wire, member in zip(self.leafnodes, leafnodes, strict=True):
            self.wires.send(wire, _encode_each("LS+ {subject}", [member]))
        self.wires.flush([*self.clients, *self.leafnodes])
        self._wait_leafnodes()

    def answer_pings(self) -> None:
        """Read what the server has sent meanwhile, and check that it still serves every connection."""
        wires = [*self.clients, *self.leafnodes]
        for wire in wires:
            self.wires.send(wire, b"")
        self.wires.flush(wires)

    def unsubscribe_large(self) -> None:
        """End all subscriptions of the first client."""
        self.wires.send(self.clients[0], _encode_each("UNSUB {number}", self.members[:1]))
        self.wires.flush(self.clients[:1])
        self._wait_leafnodes(change=-self._shape.large)
        self._wait_gone(self.members[0])

    def close_large(self) -> None:
        """Close the first client."""
        self.wires.close([self.clients.pop(0)])
        self._wait_leafnodes(change=-self._shape.large)
        self._wait_gone(self.members[0])

    def close_all(self) -> None:
        """Close all leafnodes and clients, and the first client last."""
        self.wires.close([*self.leafnodes, *reversed(self.clients)])
        self.clients, self.leafnodes = [], []
        self._wait_gone(self.members[0])

    def join(self, kind: PeerKind) -> Peer:
        """Connect a peer that has as many subscriptions as the shape, in the accounts that it can reach."""
        name = f"P{next(self._peer_numbers)}"
        reached = _select_main(self.members) if kind == "leafnode" else self.members
        members = [dataclasses.replace(each, name=f"{name}{each.name}") for each in reached]
        count = count_subscriptions(members)
        wires = {"route": self._dial_route, "gateway": self._dial_gateway, "leafnode": self._dial_leafnode}[kind](name)
        self.wires.flush(wires)
        interest = _encode_each("LS+ {subject}" if kind == "leafnode" else "RS+ {account} {subject}", members)
        if kind == "gateway":
            begin, end = (_encode_commands(name, command, members) for command in (_INTEREST_BEGINS, _INTEREST_ENDS))
            interest = begin + interest + end
        self.wires.send(wires[-1], interest)
        self.wires.flush(wires)
        self.wires.wait("the node's interest", wires[:1], lambda wire: wire.interest >= count)
        self._wait_leafnodes(change=count_subscriptions(_select_main(members)))
        with self._node.connect() as witness:
            witness.send(encode_publish(members[0].last_subject, b"hello"))
            self.wires.wait("a message", wires[-1:], lambda wire: wire.messages > 0)
        return Peer(kind=kind, wires=wires, members=members)

    def drop(self, peer: Peer) -> None:
        """Close the connections of a peer."""
        self.wires.close(peer.wires)
        # nats-server never tells its leafnodes that the interest of a gateway has ended with it.
        if peer.kind != "gateway":
            self._wait_leafnodes()
        self._wait_gone(peer.members[0])

    def _log_in(self, members: Sequence[Member], port: int, encode: Callable[[Member], bytes]) -> list[Wire]:
        wires: list[Wire] = []
        for first in range(0, len(members), _LOGINS_AT_ONCE):
            for member in members[first : first + _LOGINS_AT_ONCE]:
                wires.append(self.wires.dial(port))
                self.wires.send(wires[-1], encode(member))
            self.wires.flush(wires[first:])
        return wires

    def _dial_route(self, name: str) -> list[Wire]:
        wire = self.wires.dial(self._node.route_port)
        connect = encode_line("CONNECT", {"verbose": False, "name": name, "cluster": CLUSTER, "headers": True})
        self.wires.send(wire, connect + encode_line("INFO", {"server_id": name, "cluster": CLUSTER, "headers": True}))
        return [wire]

    def _dial_leafnode(self, name: str) -> list[Wire]:
        wire = self.wires.dial(self._node.leafnode_port)
        self.wires.send(wire, _encode_leaf_login(name))
        return [wire]

    def _dial_gateway(self, name: str) -> list[Wire]:
        # The port stays open after the gateway has ended, so that the server's next dial reaches no other program.
        listener = self._listeners.enter_context(socket.create_server((HOST, 0)))
        listener.settimeout(self._node.timeout_s)
        url = f"{HOST}:{listener.getsockname()[1]}"
        identity = {"server_id": name, "server_name": name, "gateway": name, "headers": True}
        info = encode_line("INFO", {**identity, "gateway_url": url, "gateway_urls": [url], "gateway_iom": True})
        dialled = self.wires.dial(self._node.gateway_port)
        self.wires.send(dialled, encode_line("CONNECT", {"verbose": False, "gateway": name}) + info)
        self.wires.flush([dialled])
        accepted = self.wires.add(listener.accept()[0])
        self.wires.send(accepted, info)
        return [dialled, accepted]

    def _wait_leafnodes(self, *, change: int = 0) -> None:
        """Wait until each leafnode knows the subscriptions of the others in its account, and `change` more."""
        wanted = count_subscriptions(_select_main(self.members)) - self._shape.subscriptions_each + change
        self.wires.wait(f"interest in {wanted} subjects", self.leafnodes, lambda wire: wire.interest == wanted)

    def _wait_gone(self, member: Member) -> None:
        """Wait until a request to the member finds no responder."""
        end = time.monotonic() + self._node.timeout_s
        with self._node.connect() as witness:
            while time.monotonic() < end:
                witness.ask(member.last_subject)
                with contextlib.suppress(TimeoutError):
                    if witness.receive(_POLL_S).status.startswith("503"):
                        return
        raise TimeoutError(f"{member.last_subject} still has a subscriber")


def count_subscriptions(members: Iterable[Member]) -> int:
    """Return how many subscriptions the members have together."""
    return sum(member.subscriptions for member in members)


def _select_main(members: Iterable[Member]) -> list[Member]:
    return [member for member in members if member.account == MAIN_ACCOUNT]


def _encode_leaf_login(name: str) -> bytes:
    return encode_login(MAIN_USER, name=name, version=_VERSION)


def _encode_commands(gateway: str, command: int, members: Iterable[Member]) -> bytes:
    """Return a gateway's command for each account of the members."""
    payloads = dict.fromkeys(base64.b64encode(member.account.encode()).decode() for member in members)
    fields = {"gateway": gateway, "gateway_cmd": command}
    return b"".join(encode_line("INFO", {**fields, "gateway_cmd_payload": payload}) for payload in payloads)


def _encode_each(template: str, members: Iterable[Member]) -> bytes:
    """Return a protocol line for each subscription."""
    lines = (
        template.format(account=member.account, subject=member.subject(number), number=number) + "\r\n"
        for member in members
        for number in range(member.subscriptions)
    )
    return "".join(lines).encode()
