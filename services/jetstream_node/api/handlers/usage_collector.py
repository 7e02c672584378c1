"""Collects an account's current usage from the leaders of its streams (`docs/design/raft.md#many-streams`)."""

from __future__ import annotations

from collections import defaultdict

import trio
from msgspec import Struct

from natsfleet.jetstream_node.api.handlers.account_usage import AccountUsage, sum_led_totals, sum_streams
from natsfleet.jetstream_node.rpc import messages
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account


class _Rounds(Struct, eq=False):
    """The collections for one account, which run one at a time."""

    started: int = 0
    finished: int = 0
    running: trio.Event | None = None
    usage: AccountUsage = {}


class UsageCollector:
    """Asks each node for its totals, and for each stream only if those do not add up."""

    def __init__(self, store: WorkerClient, rpc: PeerRpc) -> None:
        self._store = store
        self._rpc = rpc
        self._rounds: defaultdict[int, _Rounds] = defaultdict(_Rounds)

    async def collect(self, account: Account) -> AccountUsage:
        """Return the usage from a round that starts after this call. Concurrent callers share one."""
        rounds = self._rounds[account.number]
        earlier = rounds.started
        while rounds.finished <= earlier:
            if rounds.running is not None:
                await rounds.running.wait()
                continue
            rounds.started += 1
            running = rounds.running = trio.Event()
            try:
                rounds.usage, rounds.finished = await self._collect(account), rounds.started
            finally:
                rounds.running = None
                running.set()
        return rounds.usage

    def read_local(self, account: Account) -> AccountUsage | None:
        """Return the usage if this node leads all of the account's streams, and its totals suffice."""
        return None if _has_mixed_tiers(account) else sum_led_totals(account, [self._read_led_totals(account)])

    def _read_led_totals(self, account: Account) -> messages.LedTotals:
        return messages.LedTotals(self._store.led_totals(account.number))

    async def _collect(self, account: Account) -> AccountUsage:
        usage = None if _has_mixed_tiers(account) else await self._collect_totals(account)
        if usage is None:
            groups = [stream.group for stream in account.streams.values()]
            usage = sum_streams(account, await self._rpc.call_leaders(groups, messages.GetUsage()))
        return usage

    async def _collect_totals(self, account: Account) -> AccountUsage | None:
        local = self._read_led_totals(account)
        if (usage := sum_led_totals(account, [local])) is not None:
            return usage
        return sum_led_totals(account, [local, *await self._rpc.fetch_led_totals(account.name)])


def _has_mixed_tiers(account: Account) -> bool:
    """The totals count each consumer in the tier of its stream, but one with fewer replicas belongs to another."""
    return account.is_tiered and any(replicas > 1 for replicas in account.totals.tiers)
