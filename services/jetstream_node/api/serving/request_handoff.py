"""Handoff of API requests that arrive during a leader change (ADR-0022).

Each node defers a request to the node it believes is the leader, so the old and the new leader may each defer to the
other. The old leader therefore sends a notice for every request it defers, and the new leader executes the request if
it deferred it too. The notice and the request may arrive in either order.

A request to step down can reach a slow node after it has made that node the leader. The node that executes one
therefore sends a receipt, and no other node executes it.

A node that is the sole recipient of a request (ADR-0059) and cannot answer it first relays it to all nodes.
"""

from __future__ import annotations

from typing import Any, Final, Generic, TypeVar

from msgspec import DecodeError, Struct, msgpack

from services.jetstream_node.cluster.client_cluster import strip_gateway_prefix
from services.jetstream_node.cluster.leaders import Transferee
from services.shared.wire.json_text import encode_json
from services.shared.wire.untrusted_json import InvalidJsonError, parse_json

RETENTION_NS: Final = 5_000_000_000
"""Matches the clients' request timeout of 5 s."""
ENTRIES_MAX: Final = 1024
REQUEST_BYTES_MAX: Final = 16 << 10
"""Larger requests are not retained."""

Request = TypeVar("Request")


class RequestKey(Struct, frozen=True):
    """Identifies a recent request. Clients use a unique reply subject for each one."""

    account: str
    subject: str
    reply: str

    def canonical(self) -> RequestKey:
        """Return the key without the prefix that the reply subject has behind a gateway."""
        return RequestKey(self.account, self.subject, strip_gateway_prefix(self.reply))


class RelayedRequest(Struct, frozen=True):
    """A request that its sole recipient passes on. Only the nodes of the cluster can publish one."""

    account: str
    subject: bytes
    reply: bytes
    headers: bytes
    payload: bytes

    def encode(self) -> bytes:
        return msgpack.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> RelayedRequest | None:
        """Return None if the data is malformed."""
        try:
            return msgpack.decode(data, type=cls)
        except (DecodeError, UnicodeDecodeError, RecursionError):
            return None


class RequestHandoff(Generic[Request]):
    """Matches the requests that this node deferred with notices from the previous leader."""

    __slots__ = ("_deferred", "_notices")

    def __init__(self) -> None:
        self._deferred: dict[RequestKey, tuple[int, Request]] = {}
        self._notices: dict[RequestKey, tuple[int, int]] = {}

    def defer(self, key: RequestKey, request: Request, now_ns: int, *, size_bytes: int = 0) -> int:
        """Record a deferred request and return 0.

        If its notice has already arrived, return the notice's term instead.
        """
        key = key.canonical()
        notified_ns, term = self._notices.pop(key, (0, 0))
        if term and now_ns < notified_ns + RETENTION_NS:
            return term
        if size_bytes <= REQUEST_BYTES_MAX:
            self._deferred[key] = now_ns, request
        _evict(self._deferred, now_ns)
        return 0

    def on_notice(self, key: RequestKey, term: int, now_ns: int) -> Request | None:
        """Record a notice naming this node as leader in `term`.

        Return the request if this node has already deferred it.
        """
        key = key.canonical()
        deferred_ns, request = self._deferred.pop(key, (0, None))
        if request is not None and now_ns < deferred_ns + RETENTION_NS:
            return request
        # Two former leaders may send a notice. Only the later term can be current.
        _, known_term = self._notices.pop(key, (0, 0))
        self._notices[key] = now_ns, max(term, known_term)
        _evict(self._notices, now_ns)
        return None


class StepDownReceipts:
    """Matches requests to step down with receipts. Each receipt cancels one request, as a reply subject may be reused."""

    __slots__ = ("_deferred", "_receipts")

    def __init__(self) -> None:
        self._deferred: dict[RequestKey, tuple[int, None]] = {}
        self._receipts: dict[RequestKey, tuple[int, None]] = {}

    def on_receipt(self, key: RequestKey, now_ns: int) -> None:
        """Record that another node has executed a request."""
        _match(key.canonical(), now_ns, counterparts=self._deferred, unmatched=self._receipts)

    def on_deferred(self, key: RequestKey, now_ns: int) -> None:
        """Record that this node has left a request to another."""
        _match(key.canonical(), now_ns, counterparts=self._receipts, unmatched=self._deferred)

    def take(self, key: RequestKey, now_ns: int) -> bool:
        """Return whether another node has executed the request."""
        _evict(self._receipts, now_ns)
        return self._receipts.pop(key.canonical(), None) is not None


def _match(
    key: RequestKey,
    now_ns: int,
    *,
    counterparts: dict[RequestKey, tuple[int, None]],
    unmatched: dict[RequestKey, tuple[int, None]],
) -> None:
    _evict(counterparts, now_ns)
    if counterparts.pop(key, None) is None:
        unmatched[key] = now_ns, None
        _evict(unmatched, now_ns)


def _evict(entries: dict[RequestKey, tuple[int, Any]], now_ns: int) -> None:
    """Drop expired and excess entries. `entries` is ordered by time."""
    while entries and (len(entries) > ENTRIES_MAX or next(iter(entries.values()))[0] + RETENTION_NS < now_ns):
        del entries[next(iter(entries))]


def encode_handoff(transferee: Transferee, key: RequestKey) -> bytes:
    """Encode a handoff notice for the new leader."""
    return encode_json([transferee.node_id, transferee.term, key.account, key.subject, key.reply])


def decode_handoff(data: bytes) -> tuple[Transferee, RequestKey] | None:
    """Decode a handoff notice, or return None if it is malformed."""
    try:
        match parse_json(data):
            case [int(node_id), int(term), str(account), str(subject), str(reply)]:
                return Transferee(node_id, term), RequestKey(account, subject, reply)
    except InvalidJsonError:
        pass
    return None


def encode_receipt(node_id: int, key: RequestKey) -> bytes:
    """Encode a receipt for a request to step down. Earlier releases ignore it as a malformed handoff notice."""
    return encode_json(["executed", node_id, key.account, key.subject, key.reply])


def decode_receipt(data: bytes, *, local_id: int) -> RequestKey | None:
    """Return the request that a receipt from another node names, or None for any other message."""
    try:
        match parse_json(data):
            case ["executed", int(node_id), str(account), str(subject), str(reply)] if node_id != local_id:
                return RequestKey(account, subject, reply)
    except InvalidJsonError:
        pass
    return None
