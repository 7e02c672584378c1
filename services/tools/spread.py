"""`natsfleet admin spread`: closes surplus client connections, so that their clients reconnect to other nodes.

A client chooses its next server itself. The command therefore works in rounds, and counts again after each.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from typing import Final, Generic, TypeVar

import msgspec
import trio

from natsfleet.shared.client.client import Client, RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.untrusted_json import decode_json
from natsfleet.tools.command import progress

TOLERANCE: Final = 0.1
"""A node may have this much more than the average."""
FRUITLESS_ROUNDS_MAX: Final = 2
"""The command gives up after this many rounds in a row that leave all counts unchanged."""
ROUNDS_MAX: Final = 20
CLOSES_PER_SECOND: Final = 200
"""Bounds the handshakes and logins that the other nodes must do."""
STEP_SHARE: Final = 0.05
"""The share of all clients that is closed before the command checks that they return."""
STEP_MAX: Final = 1000
PAGE_ROWS: Final = 1000
DISCOVERY_S: Final = 1.0
RECONNECT_S: Final = 10.0
POLL_S: Final = 0.1

_Data = TypeVar("_Data")


class Node(msgspec.Struct, frozen=True):
    """The `server` block of a system response."""

    id: str
    name: str
    cluster: str = ""
    jetstream: bool = False


class _Connection(msgspec.Struct, frozen=True):
    cid: int
    type: str = ""


class _Connz(msgspec.Struct, frozen=True):
    total: int
    connections: list[_Connection] | None = None


class _Error(msgspec.Struct, frozen=True):
    description: str = ""


class SystemResponse(msgspec.Struct, Generic[_Data], frozen=True):
    """The response to a request on `$SYS.REQ.SERVER`."""

    server: Node
    data: _Data | None = None
    error: _Error | None = None


def find_surplus(counts: Mapping[Node, int]) -> dict[Node, int]:
    """Return how many connections to close on each node. The result is empty if all are within the tolerance."""
    share = math.ceil(sum(counts.values()) / len(counts))
    if max(counts.values()) <= share + max(1, share * TOLERANCE):
        return {}
    return {node: count - share for node, count in counts.items() if count > share}


async def spread_clients(client: Client, member: Node) -> str:
    """Spread the clients of `member`'s cluster, and return a summary. Raise CommandError if they do not move."""
    nodes = await _list_nodes(client, member.cluster) if member.cluster else [member]
    counts = await _count_clients(client, nodes)
    closed, earlier = 0, list[Mapping[Node, int]]()
    while surplus := find_surplus(counts):
        if len(earlier) == ROUNDS_MAX or earlier[-FRUITLESS_ROUNDS_MAX:] == [counts] * FRUITLESS_ROUNDS_MAX:
            raise CommandError(
                f"the clients stay uneven after {counted(closed, 'closed connection')}: {_describe(counts)}. A client moves "
                "only if it can reach another node; MQTT and WebSocket clients are left alone"
            )
        earlier.append(counts)
        progress(f"Clients: {_describe(counts)}")
        step = min(math.ceil(sum(counts.values()) * STEP_SHARE), STEP_MAX)
        for node, count in surplus.items():
            for left in range(count, 0, -step):
                before, closed_now = sum(counts.values()), await _close_oldest(client, node, min(left, step))
                closed += closed_now
                counts = await _wait_for_reconnects(client, nodes, before)
                if closed_now and (missing := before - sum(counts.values())) > closed_now / 2:
                    raise CommandError(
                        f"stopped after {counted(closed, 'closed connection')}, because "
                        f"{counted(missing, 'client has', 'clients have')} not reconnected "
                        f"within {RECONNECT_S:g} s: {_describe(counts)}"
                    )
    return f"closed {counted(closed, 'connection')}; clients: {_describe(counts)}"


def _describe(counts: Mapping[Node, int]) -> str:
    return ", ".join(f"{node.name} {count}" for node, count in counts.items())


async def _list_nodes(client: Client, cluster: str) -> list[Node]:
    nodes = set[Node]()
    with client.inbox(timeout_s=0) as inbox:
        request = json.dumps({"cluster": cluster, "exact_match": True}).encode()
        client.publish("$SYS.REQ.SERVER.PING", request, reply=inbox.subject)
        nodes.add(decode_json((await inbox.next()).payload, SystemResponse[object]).server)
        with trio.move_on_after(DISCOVERY_S):
            while True:
                nodes.add(decode_json((await inbox.next()).payload, SystemResponse[object]).server)
    return sorted(nodes, key=lambda node: node.name)


async def _fetch_connections(client: Client, node: Node, *, offset: int, limit: int) -> _Connz:
    request = json.dumps({"sort": "cid", "offset": offset, "limit": limit}).encode()
    try:
        reply = await client.request(f"$SYS.REQ.SERVER.{node.id}.CONNZ", request)
    except RequestError as error:
        raise CommandError(f"{node.name} does not list its connections: {error}") from None
    response = decode_json(reply.payload, SystemResponse[_Connz])
    if response.data is None:
        raise CommandError(f"{node.name} does not list its connections: {(response.error or _Error()).description}")
    return response.data


async def _count_clients(client: Client, nodes: Sequence[Node]) -> dict[Node, int]:
    """Count each node's client connections, apart from this command's own."""
    own = "" if client.settings.local_node else client.info.server_id  # the maintenance socket is no client connection
    return {
        node: (await _fetch_connections(client, node, offset=0, limit=1)).total - (node.id == own) for node in nodes
    }


async def _close_oldest(client: Client, node: Node, count: int) -> int:
    """Close up to `count` connections, and return how many. The oldest go first, so that few clients move twice."""
    own = client.info.client_id if node.id == client.info.server_id else None
    cids, offset = list[int](), 0
    while len(cids) < count:
        if not (page := (await _fetch_connections(client, node, offset=offset, limit=PAGE_ROWS)).connections):
            break
        cids += [each.cid for each in page if each.type == "nats" and each.cid != own]
        offset += len(page)
    closed = 0
    for cid in cids[:count]:
        reply = await client.request(f"$SYS.REQ.SERVER.{node.id}.KICK", json.dumps({"cid": cid}).encode())
        # The only error is that the client has gone meanwhile.
        closed += decode_json(reply.payload, SystemResponse[object]).error is None
        await trio.sleep(1 / CLOSES_PER_SECOND)
    return closed


async def _wait_for_reconnects(client: Client, nodes: Sequence[Node], before: int) -> dict[Node, int]:
    """Return the counts once they add up to `before` again, or the time is over."""
    for _ in range(round(RECONNECT_S / POLL_S)):
        await trio.sleep(POLL_S)
        if sum((counts := await _count_clients(client, nodes)).values()) >= before:
            break
    return counts
