"""Shares each node's counts of API requests, so that account info has those of the whole cluster.

The counts are totals since the node's start, so the next report makes up for a lost one.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

import msgspec
import trio
from msgspec import Struct

from natsfleet.jetstream_node.streams.registry import ApiCounts, Registry
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.process.ticks import find_next_tick

REPORT_INTERVAL_S: Final = 1.0
REPEAT_ROUNDS: Final = 60
"""Unchanged counts are repeated after this many intervals, for a node that has missed them."""
ACCOUNTS_PER_REPORT_MAX: Final = 1000


class ApiReport(Struct, frozen=True, kw_only=True, tag="api"):
    """The counts of one node, by the account's name."""

    node: int
    counts: dict[str, ApiCounts]


class ApiCountExchange:
    """`collect_counts` brings this node's own counts up to date."""

    def __init__(
        self, registry: Registry, publisher: Publisher, *, node_id: int, collect_counts: Callable[[], None]
    ) -> None:
        self._registry = registry
        self._publisher = publisher
        self._node_id = node_id
        self._collect_counts = collect_counts
        self._sent: dict[str, ApiCounts] = {}

    async def run(self) -> None:
        """Report until cancelled."""
        while True:
            for _ in range(REPEAT_ROUNDS):
                await trio.sleep_until(find_next_tick(REPORT_INTERVAL_S))
                await self._report_changes()
            self.repeat()

    def repeat(self) -> None:
        """Have the next report include the counts that have not changed."""
        self._sent.clear()

    async def _report_changes(self) -> None:
        self._collect_counts()
        accounts = iter([account for account in self._registry.accounts.values() if account.requests])
        while batch := list(islice(accounts, ACCOUNTS_PER_REPORT_MAX)):
            current = {account.name: ApiCounts(account.requests, account.errors) for account in batch}
            if changed := {name: counts for name, counts in current.items() if self._sent.get(name) != counts}:
                self._sent |= changed
                report = ApiReport(node=self._node_id, counts=changed)
                self._publisher.broadcast(self._publisher.subjects.usage, msgspec.json.encode(report))
            await trio.lowlevel.checkpoint()

    def on_report(self, report: ApiReport) -> None:
        if report.node == self._node_id:
            return
        for name, counts in report.counts.items():
            if (account := self._registry.find_account(name)) is not None:
                account.counts_by_peer[report.node] = counts
