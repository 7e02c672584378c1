"""Serve `$SYS.DEBUG.SUBSCRIBERS`, and the `NSUBS` requests with which servers collect its answer."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec
import trio
from msgspec import Struct

from natsfleet.router.connections.counts import ZERO
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.subjects.tokens import covers, is_valid_literal_subject, is_valid_subject
from natsfleet.shared.system.requests import header_value
from natsfleet.shared.telemetry.boundary import Boundary

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.registry import LeafPeer

DEBUG_SUBSCRIBERS: Final = "$SYS.DEBUG.SUBSCRIBERS"
NSUBS: Final = "$SYS.REQ.ACCOUNT.NSUBS"
REMOTE_TIMEOUT_S: Final = 0.5
IN_FLIGHT_MAX: Final = 256
_ALL: Final = (1 << 32) - 1


class _Query(Struct, omit_defaults=True):
    acc: str
    subject: str
    queue: bytes | None = None


class _RequestInfo(Struct):
    acc: str = ""
    svc: str = ""


class NodeLayout(Struct, frozen=True, kw_only=True):
    """Where else subscribers may be. `ask_siblings` returns the other routers' results of `count_locally`."""

    is_primary: bool
    may_have_servers: bool
    is_peer: Callable[[int], bool]
    leafnodes: Callable[[], Sequence[LeafPeer]]
    ask_siblings: Callable[[bytes], Awaitable[list[bytes]]]


class SubscriberCounts:
    """Counts the subscriptions of clients and of leafnodes below this server."""

    def __init__(self, core: RouterCore, requests: PeerRequests, layout: NodeLayout, nursery: trio.Nursery) -> None:
        self._core = core
        self._requests = requests
        self._layout = layout
        self._nursery = nursery
        self._in_flight = 0

    def listen(self) -> None:
        """Subscribe to the requests."""
        self._requests.serve(DEBUG_SUBSCRIBERS, self._on_client_request)
        if self._layout.is_primary:
            self._requests.serve(NSUBS, lambda event: self._start(self._answer_server, event))

    def count_locally(self, body: bytes) -> bytes:
        """Return this router's count for the query in `body` as decimal text, or nothing if the query is invalid."""
        query, core = self._requests.decode(body, _Query), self._core
        if query is None or query.acc not in core.connect_handler.config.directory.accounts:
            return b""
        if not is_valid_subject(query.subject):
            return b"0"
        account, is_literal = core.numbers.number(query.acc), is_valid_literal_subject(query.subject)
        owners = {*core.engine.client_ids(account)}
        owners.update(peer.cid for peer in self._layout.leafnodes() if not peer.spoke)
        page = core.engine.subscription_page(
            account=account, test=query.subject.encode() if is_literal else None, offset=0, limit=_ALL
        )
        return b"%d" % sum(
            subscription.cid in owners
            and (not query.queue or subscription.queue == query.queue)
            and (is_literal or covers(query.subject, subscription.subject.decode(errors="replace")))
            for subscription in page.subscriptions
        )

    def _on_client_request(self, event: Delivery) -> None:
        # Every router receives the request, and only the client's own answers it.
        if not self._layout.is_peer(event.sender):
            self._start(self._answer_client, event)

    def _start(self, answer: Callable[[Delivery], Awaitable[None]], event: Delivery) -> None:
        async def run() -> None:
            with Boundary(self._core.log, "a subscriber count request"):
                await answer(event)
            self._in_flight -= 1

        if self._in_flight >= IN_FLIGHT_MAX:
            self._core.log.debug(f"Dropped a subscriber count request: {IN_FLIGHT_MAX} are in progress")
        elif event.reply:
            self._in_flight += 1
            self._nursery.start_soon(run)

    async def _answer_client(self, event: Delivery) -> None:
        info = self._requests.decode(header_value(event.headers, b"nats-request-info") or b"{}", _RequestInfo)
        if info is None:
            return
        subject, _, queue = event.payload.strip().partition(b" ")
        account = info.svc or info.acc or self._core.numbers.name(event.account)
        body = msgspec.json.encode(_Query(account, subject.decode(errors="replace"), queue or None))
        layout = self._layout
        counts = await self._count_on_node(body) if layout.is_primary else []
        if layout.may_have_servers or not layout.is_primary:
            # A server without connections in the account does not respond.
            counts += await self._requests.gather(
                NSUBS, body, timeout_s=REMOTE_TIMEOUT_S, is_last=lambda response: not layout.may_have_servers
            )
        self._requests.respond(event, _add(counts))

    async def _answer_server(self, event: Delivery) -> None:
        query = self._requests.decode(event.payload, _Query)
        if query is not None and self._core.counts.on_node(query.acc) != ZERO:
            self._requests.respond(event, _add(await self._count_on_node(event.payload)))

    async def _count_on_node(self, body: bytes) -> list[bytes]:
        return [self.count_locally(body), *await self._layout.ask_siblings(body)]


def _add(counts: Sequence[bytes]) -> bytes:
    return b"%d" % sum(int(count) for count in counts if count.isdigit() and len(count) <= len(b"%d" % _ALL))
