"""Monitoring views of the engine: connections, subscriptions, accounts and remote servers.

Each query blocks briefly, until the forwarding thread finishes its current batch.
"""

# Avoid `from __future__ import annotations`: NamedTuple compiles string annotations, which adds 2 ms to startup.

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from services.shared.engine import _native
from services.shared.engine.explain import Receiver, RoutingOutcome
from services.shared.engine.handover import AcceptInfo

BATCH_SIZE: Final = 32
"""Connections per query. Forwarding pauses during a query and resumes between batches."""


class Traffic(NamedTuple):
    """Inbound and outbound message and byte counts."""

    in_msgs: int
    in_bytes: int
    out_msgs: int
    out_bytes: int


class ConnectionView(NamedTuple):
    """A snapshot of a connection. It is a tuple because a query may return thousands.

    Times are nanoseconds on the engine's clock (`totals()["now_ns"]`). `account` is None until a required CONNECT is
    accepted.
    """

    cid: int
    account: int | None
    traffic: Traffic
    stalls: int
    subscriptions: int
    pending_bytes: int
    opened_ns: int
    last_in_ns: int
    rtt_ns: int
    metadata: bytes
    accept_info: AcceptInfo | None


class SubscriptionView(NamedTuple):
    """A subscription. A `cid` of 0 is the control plane, and a `max` of 0 means unlimited."""

    cid: int
    account: int
    subject: bytes
    queue: bytes
    sid: bytes
    delivered: int
    max: int


class SublistStats(Struct, frozen=True):
    """An account's sublist statistics, as shown in `/subsz`."""

    subscriptions: int = 0
    inserts: int = 0
    removes: int = 0
    matches: int = 0
    hits: int = 0
    cached: int = 0
    fanout_max: int = 0
    fanout_total: int = 0


class AccountView(Struct, frozen=True):
    """A snapshot of an account. `connections` and `traffic` count only clients."""

    number: int
    connections: int
    traffic: Traffic
    slow_consumers: int
    lookups: SublistStats


class PendingRequest(Struct, frozen=True):
    """A service request that awaits a response on `subject`.

    `requester` is the importing account's ID and `reply` the original reply subject. `latency` is `(results,
    percentage)` if latency is tracked.
    """

    subject: bytes
    requester: int
    reply: bytes
    shared: bool
    latency: tuple[bytes, int | None] | None


class GatewayAccountView(Struct, frozen=True):
    """A gateway's interest mode and interest counts for one account."""

    number: int
    interest_mode: str
    no_interest: int
    subscriptions: int
    queue_subscriptions: int


def _account_view(row: "_native._Account") -> AccountView:
    number, connections, traffic, slow_consumers, lookups = row
    return AccountView(number, connections, Traffic(*traffic), slow_consumers, SublistStats(*lookups))


class EngineViews:
    """Queries shared by the threaded and manual engines."""

    __slots__ = ("_engine",)

    _engine: _native.Engine | _native.ManualEngine

    def __init__(self, engine: _native.Engine | _native.ManualEngine) -> None:
        self._engine = engine

    def client_ids(self, account: int | None = None) -> list[int]:
        """Return the IDs of all open client connections, or of those in `account`."""
        return self._engine.client_ids(account)

    def connections(self, cids: Sequence[int] | None = None) -> list[ConnectionView]:
        """Return all open connections, or those among `cids` that are still open."""
        selected = self._engine.client_ids(None) if cids is None else cids
        return [_connection_view(*view) for batch in _batches(selected) for view in self._engine.connections(batch)]

    def subscriptions(self, cids: Sequence[int]) -> list[SubscriptionView]:
        """Return the subscriptions of the given connections."""
        return [SubscriptionView._make(view) for batch in _batches(cids) for view in self._engine.subscriptions(batch)]

    def subjects(self, cids: Sequence[int]) -> dict[int, list[str]]:
        """Return the subscription subjects of the given connections, by client ID.

        Subjects are ordered by SID, which is creation order if the client's SIDs count up.
        """
        texts = [text for batch in _batches(cids) for text in self._engine.subjects(batch)]
        return {cid: text.decode(errors="replace").split(" ") for cid, text in zip(cids, texts, strict=True) if text}

    def subscription_page(
        self, *, account: int | None, test: bytes | None, offset: int, limit: int
    ) -> tuple[int, list[SubscriptionView]]:
        """Return the total and one page of the subscriptions in `account`, or in all accounts if it is None.

        With `test`, include only the subscriptions that match this subject.
        """
        total, page = self._engine.subscription_page(account, test, offset, limit)
        return total, list(map(SubscriptionView._make, page))

    def accounts(self, number: int | None = None) -> list[AccountView]:
        """Return all accounts ordered by ID, or only the account `number`."""
        return list(map(_account_view, self._engine.accounts())) if number is None else self.selected_accounts([number])

    def selected_accounts(self, numbers: Sequence[int]) -> list[AccountView]:
        """Return the given accounts, at a cost that does not depend on the others."""
        return list(map(_account_view, self._engine.selected_accounts(numbers)))

    def pending_requests(self, account: int, *, at_most: int) -> list[PendingRequest]:
        """Return the service requests from other accounts that await a response in `account`."""
        return [PendingRequest(*request) for request in self._engine.pending_requests(account, at_most)]


class ForwardingViews(EngineViews):
    """Additional queries of the threaded engine: server connections and routing explanations."""

    __slots__ = ()

    _engine: _native.Engine

    def __init__(self, engine: _native.Engine) -> None:
        super().__init__(engine)

    def routes(self) -> list[ConnectionView]:
        """Return all open route connections."""
        return [_connection_view(*view) for view in self._engine.routes()]

    def gateways(self) -> list[ConnectionView]:
        """Return all open gateway connections."""
        return [_connection_view(*view) for view in self._engine.gateways()]

    def gateway_accounts(self, cid: int) -> list[GatewayAccountView]:
        """Return the per-account interest of an outbound gateway connection."""
        return [GatewayAccountView(*view) for view in self._engine.gateway_accounts(cid)]

    def leafnodes(self) -> list[ConnectionView]:
        """Return all established leafnode connections."""
        return [_connection_view(*view) for view in self._engine.leafnodes()]

    def compressions(self, cids: Sequence[int]) -> list[str | None]:
        """Return each connection's compression mode, or None if it is not compressed."""
        return self._engine.compressions(cids)

    def peer_certificates(self, cids: Sequence[int]) -> list[list[bytes]]:
        """Return each peer's DER certificate chain, leaf first."""
        return self._engine.peer_certificates(cids)

    def has_hung_up(self, cid: int) -> bool:
        """Return whether the peer has closed the connection, which the engine does not notice while input is paused."""
        return self._engine.has_hung_up(cid)

    def explain_routing(self, account: int, subject: str, *, from_route: bool) -> list[RoutingOutcome]:
        """Explain how a message would be routed if a client published it now, or if it came from a route."""
        outcomes = self._engine.explain_routing(account, subject.encode(), from_route)
        return [
            RoutingOutcome(percent, mapped, [Receiver(*row) for row in receivers], requests)
            for percent, mapped, receivers, requests in outcomes
        ]


def _batches(cids: Sequence[int]) -> Iterator[Sequence[int]]:
    return (cids[at : at + BATCH_SIZE] for at in range(0, len(cids), BATCH_SIZE))


def _connection_view(
    cid: int,
    account: int | None,
    traffic: tuple[int, int, int, int],
    stalls: int,
    subscriptions: int,
    pending_bytes: int,
    opened_ns: int,
    last_in_ns: int,
    rtt_ns: int,
    metadata: bytes,
    accept_info: tuple[int, str, int, bytes, int] | None,
) -> ConnectionView:
    return ConnectionView(
        cid,
        account,
        Traffic(*traffic),
        stalls,
        subscriptions,
        pending_bytes,
        opened_ns,
        last_in_ns,
        rtt_ns,
        metadata,
        AcceptInfo(*accept_info) if accept_info else None,
    )
