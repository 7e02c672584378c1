"""What the engine sees, as values: connections, subscriptions, accounts and other servers.

Every question waits for the end of the forwarding thread's current batch, which is short.
"""

# No annotations from the future: each text among those of a named tuple is compiled, two milliseconds at every start.

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from services.shared.engine import _native
from services.shared.engine.handover import Arrival
from services.shared.engine.prospects import Prospect, Receiver

AT_ONCE_MAX: Final = 32
"""Connections that are looked at while messages wait; they go on before the next ones are."""


class Traffic(NamedTuple):
    """Messages and their bytes, both ways."""

    in_msgs: int
    in_bytes: int
    out_msgs: int
    out_bytes: int


class ConnectionView(NamedTuple):
    """A connection as the engine sees it now: a tuple, since there may be thousands to look at.

    Times are nanoseconds of the engine's clock (`totals()["now_ns"]`).

    `account` is None until a CONNECT was accepted, where one is needed.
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
    about: bytes
    arrival: Arrival | None


class SubscriptionView(NamedTuple):
    """A subscription. `cid` 0 is the control plane; `max` 0 is without end."""

    cid: int
    account: int
    subject: bytes
    queue: bytes
    sid: bytes
    delivered: int
    max: int


class Lookups(Struct, frozen=True):
    """How an account's subjects were looked up so far: the figures of subsz (reference: operations 6.8)."""

    subscriptions: int = 0
    inserts: int = 0
    removes: int = 0
    matches: int = 0
    hits: int = 0
    remembered: int = 0
    fanout_max: int = 0
    fanout_total: int = 0


class AccountView(Struct, frozen=True):
    """An account as the engine sees it now. `connections` and `traffic` are those of its clients."""

    number: int
    connections: int
    traffic: Traffic
    slow_consumers: int
    lookups: Lookups


class OpenRequest(Struct, frozen=True):
    """A request that may still be answered on `subject`. `asker` is the number of the account that asked, `reply` its own
    reply subject; `latency` is `(results, percentage)` where the answer is timed.
    """

    subject: bytes
    asker: int
    reply: bytes
    shared: bool
    latency: tuple[bytes, int | None] | None


class GatewayAccountView(Struct, frozen=True):
    """An account as another cluster sees it: how it is told of interest, what it declined, what it wants."""

    number: int
    interest_mode: str
    declined: int
    subscriptions: int
    queue_subscriptions: int


class EngineViews:
    """What any engine can be asked, however it is driven."""

    __slots__ = ("_engine",)

    _engine: _native.Engine | _native.ManualEngine

    def __init__(self, engine: _native.Engine | _native.ManualEngine) -> None:
        self._engine = engine

    def client_ids(self, account: int | None = None) -> list[int]:
        """The client ids of all open connections, or of those in an account."""
        return self._engine.client_ids(account)

    def connections(self, cids: Sequence[int] | None = None) -> list[ConnectionView]:
        """All open connections, or those of these that are still here."""
        wanted = self._engine.client_ids(None) if cids is None else cids
        return [_connection_view(*view) for part in _parts(wanted) for view in self._engine.connections(part)]

    def subscriptions(self, cids: Sequence[int]) -> list[SubscriptionView]:
        """All subscriptions of some connections."""
        return [SubscriptionView._make(view) for part in _parts(cids) for view in self._engine.subscriptions(part)]

    def subjects(self, cids: Sequence[int]) -> dict[int, list[str]]:
        """The subjects of all subscriptions of some connections, by client id.

        They come in the order of the names that clients gave them: those that count up in the order in which they were made.
        """
        texts = [text for part in _parts(cids) for text in self._engine.subjects(part)]
        return {cid: text.decode(errors="replace").split(" ") for cid, text in zip(cids, texts, strict=True) if text}

    def subscription_page(
        self, *, account: int | None, test: bytes | None, offset: int, limit: int
    ) -> tuple[int, list[SubscriptionView]]:
        """How many subscriptions there are in an account (None: in all) and a page of them.

        With `test` only those count that this published subject reaches.
        """
        total, page = self._engine.subscription_page(account, test, offset, limit)
        return total, list(map(SubscriptionView._make, page))

    def accounts(self, number: int | None = None) -> list[AccountView]:
        """All accounts that were installed, by number, or the one that has this number."""
        wanted = (a for a in self._engine.accounts() if number is None or a[0] == number)
        return [AccountView(a[0], a[1], Traffic(*a[2]), a[3], Lookups(*a[4])) for a in wanted]

    def open_requests(self, account: int, *, at_most: int) -> list[OpenRequest]:
        """Requests of other accounts that may still be answered in this one."""
        return [OpenRequest(*request) for request in self._engine.open_requests(account, at_most)]


class ForwardingViews(EngineViews):
    """What the engine of a router can be asked beside: about other servers, and what would become of a message."""

    __slots__ = ()

    _engine: _native.Engine

    def __init__(self, engine: _native.Engine) -> None:
        super().__init__(engine)

    def routes(self) -> list[ConnectionView]:
        """All open connections to other servers of the cluster."""
        return [_connection_view(*view) for view in self._engine.routes()]

    def gateways(self) -> list[ConnectionView]:
        """All open connections to other clusters."""
        return [_connection_view(*view) for view in self._engine.gateways()]

    def gateway_accounts(self, cid: int) -> list[GatewayAccountView]:
        """How the server behind an outbound gateway connection sees our accounts."""
        return [GatewayAccountView(*view) for view in self._engine.gateway_accounts(cid)]

    def leafs(self) -> list[ConnectionView]:
        """All leaf node connections that are up."""
        return [_connection_view(*view) for view in self._engine.leafs()]

    def compressions(self, cids: Sequence[int]) -> list[str | None]:
        """For each of these connections the mode of its compression between servers, None without one."""
        return self._engine.compressions(cids)

    def peer_certificates(self, cids: Sequence[int]) -> list[list[bytes]]:
        """For each of these connections the certificates that its peer showed (DER), its own first."""
        return self._engine.peer_certificates(cids)

    def prospects(self, account: int, subject: str, *, arrived: bool) -> list[Prospect]:
        """What would become of a message that a client publishes now in an account, or that `arrived` by a route."""
        found = self._engine.prospects(account, subject.encode(), arrived)
        return [
            Prospect(percent, mapped, [Receiver(*row) for row in receivers], requests)
            for percent, mapped, receivers, requests in found
        ]


def _parts(cids: Sequence[int]) -> Iterator[Sequence[int]]:
    return (cids[at : at + AT_ONCE_MAX] for at in range(0, len(cids), AT_ONCE_MAX))


def _connection_view(
    cid: int, account: int | None, traffic: tuple[int, int, int, int], stalls: int, subscriptions: int,
    pending_bytes: int, opened_ns: int, last_in_ns: int, rtt_ns: int, about: bytes,
    arrival: tuple[int, str, int, bytes, int] | None,
) -> ConnectionView:  # fmt: skip
    return ConnectionView(
        cid, account, Traffic(*traffic), stalls, subscriptions, pending_bytes, opened_ns, last_in_ns, rtt_ns, about,
        Arrival(*arrival) if arrival else None,
    )  # fmt: skip
