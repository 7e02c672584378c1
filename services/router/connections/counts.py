"""Per-account connection counts of this router, its siblings and other servers. The engine holds the connections."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, Generic, TypeVar

from msgspec import Struct

from natsfleet.shared.wire.errors import MAXIMUM_CONNECTIONS_EXCEEDED

LOW_MEMORY: Final = f"{MAXIMUM_CONNECTIONS_EXCEEDED}: the server is low on memory"

Source = TypeVar("Source")


class Count(Struct, frozen=True, array_like=True):
    """A number of authenticated connections in one account."""

    clients: int = 0
    leafnodes: int = 0

    def __add__(self, other: Count) -> Count:
        return Count(self.clients + other.clients, self.leafnodes + other.leafnodes)

    def __neg__(self) -> Count:
        return Count(-self.clients, -self.leafnodes)


ZERO: Final = Count()
_CLIENT_OPENED: Final = Count(clients=1)
_CLIENT_CLOSED: Final = Count(clients=-1)


class AccountCounts:
    """A count for each account that has connections. Remembers which of them changed."""

    __slots__ = ("_changed", "_counts")

    def __init__(self) -> None:
        self._counts: dict[str, Count] = {}
        self._changed: set[str] = set()

    def __getitem__(self, account: str) -> Count:
        return self._counts.get(account, ZERO)

    def nonzero(self) -> Mapping[str, Count]:
        """Return a live view of the accounts that have connections."""
        return self._counts

    def add(self, account: str, difference: Count) -> None:
        if difference == ZERO:
            return
        self._changed.add(account)
        if (count := self[account] + difference) == ZERO:
            del self._counts[account]
        else:
            self._counts[account] = count

    def take_changes(self) -> dict[str, Count]:
        """Return the current counts of the accounts that changed since the last call."""
        if not self._changed:
            return {}
        changed, self._changed = self._changed, set()
        return {account: self[account] for account in changed}


class ReportedCounts(Generic[Source]):
    """The counts that several sources report, and their `total`."""

    __slots__ = ("_by_source", "total")

    def __init__(self) -> None:
        self._by_source: dict[Source, dict[str, Count]] = {}
        self.total: Final = AccountCounts()

    def of(self, source: Source) -> Mapping[str, Count]:
        """Return the accounts in which a source has connections."""
        return self._by_source.get(source, {})

    def sources(self, account: str) -> set[Source]:
        """Return the sources that have connections in an account."""
        return {source for source, counts in self._by_source.items() if account in counts}

    def update(self, source: Source, counts: Mapping[str, Count]) -> None:
        """Replace a source's counts for the given accounts."""
        known = self._by_source.setdefault(source, {})
        for account, count in counts.items():
            self.total.add(account, count + -known.pop(account, ZERO))
            if count != ZERO:
                known[account] = count
        if not known:
            del self._by_source[source]

    def replace(self, source: Source, counts: Mapping[str, Count]) -> None:
        """Replace all counts of a source."""
        self.update(source, {**dict.fromkeys(self.of(source), ZERO), **counts})


class ConnectionCounts:
    """Counts authenticated connections by account.

    `siblings` is keyed by role link and `remote` by server ID. In an additional router, `remote` has one source: the
    first router's total.
    """

    __slots__ = ("is_low_on_memory", "local", "remote", "siblings")

    def __init__(self) -> None:
        self.local: Final = AccountCounts()
        self.siblings: Final = ReportedCounts[int]()
        self.remote: Final = ReportedCounts[str]()
        self.is_low_on_memory = False
        """The node has no room for another leafnode, whatever its account has."""

    def increment(self, account: str) -> None:
        self.local.add(account, _CLIENT_OPENED)

    def decrement(self, account: str) -> None:
        self.local.add(account, _CLIENT_CLOSED)

    def on_node(self, account: str) -> Count:
        """Return the connections to all routers of this node."""
        return self.local[account] + self.siblings.total[account]

    def everywhere(self, account: str) -> Count:
        """Return the connections to all servers."""
        return self.on_node(account) + self.remote.total[account]

    def count(self, account: str) -> int:
        """Return the number to check against `max_connections`. As in nats-server, this node's leafnodes count too."""
        on_node = self.on_node(account)
        return on_node.clients + on_node.leafnodes + self.remote.total[account].clients

    def accounts_on_node(self) -> Collection[str]:
        """Return the accounts that have connections to this node."""
        return self.local.nonzero().keys() | self.siblings.total.nonzero().keys()
