"""Subscribes this node's replicas to direct gets, under their own name and that of a mirror's origin.

See `docs/design/raft.md#reads`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio
from msgspec import Struct

from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.config import StreamSource
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.guarantees import forbids_stale_reads
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.jetstream_node.streams.subjects import api_prefixes
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.messages import DIRECT_GET, KIND_BITS, Subscription
from natsfleet.shared.engine.operations import ForwardGets
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

QUEUE: Final = "_sys_"
CAUGHT_UP_LAG: Final = 10
"""A mirror starts to answer for its origin when it lacks fewer messages than this."""
POLL_MIN_S: Final = 0.05
POLL_MAX_S: Final = 2.0
"""Bounds of the growing interval at which a mirror's lag is checked."""
HANDOVER_S: Final = 1.0
"""How long a replica that has left its group keeps its interest, so that the next one's arrives everywhere first."""
DRAIN_S: Final = 0.5
"""How long a replica accepts the requests that were sent before it withdrew its interest."""


class _Reader(Struct, eq=False, gc=False):
    """A replica that may answer."""

    subscriptions: frozenset[Subscription] = frozenset()
    is_leader: bool = False
    is_polled: bool = False
    has_caught_up: bool = False


class DirectGetSubscriptions:
    """Keeps the direct get subscriptions in line with the replicas and their configuration.

    `is_in_other_cluster` takes a node ID.
    """

    def __init__(
        self,
        store: WorkerClient,
        registry: Registry,
        *,
        domain: str,
        is_in_other_cluster: Callable[[int], bool],
        log: Logger,
    ) -> None:
        self._is_in_other_cluster = is_in_other_cluster
        self._log = log
        self._store = store
        self._registry = registry
        self._domain = domain
        self._readers: dict[int, _Reader] = {}
        self._forwarding: set[int] = set()
        self._retiring: dict[int, _Reader] = {}

    def offer(self, group: int, nursery: trio.Nursery, *, is_leader: bool, is_leaving: bool) -> None:
        """Let a replica answer as far as its stream's current configuration allows."""
        if (retired := self._retiring.pop(group, None)) is not None:
            self._store.subscribe(list(retired.subscriptions))
            self._readers[group] = retired
        self._set_forwarding(group, is_leaving)
        reader = self._readers.setdefault(group, _Reader())
        reader.is_leader = is_leader
        with Boundary(self._log, "the direct gets of a stream"):
            self._resubscribe(group, reader)
        if not reader.is_polled and self._awaits_catch_up(group, reader):
            reader.is_polled = True
            nursery.start_soon(self._poll_mirror, group, reader)

    def withdraw(self, group: int) -> None:
        """Stop a replica from receiving requests at once."""
        self._set_forwarding(group, False)
        reader = self._readers.pop(group, None) or self._retiring.pop(group, None)
        if reader is not None and reader.subscriptions:
            self._store.unsubscribe(list(reader.subscriptions))

    def drain(self, group: int) -> None:
        """Withdraw a replica's interest, but go on answering the requests that are on their way."""
        if (reader := self._readers.get(group)) is not None and reader.subscriptions:
            self._store.withdraw_interest(list(reader.subscriptions))

    def retire(self, group: int, nursery: trio.Nursery, *, is_leaving: bool) -> None:
        """Like `withdraw`, but lose no request. A replica that `is_leaving` its group forwards them to the leader."""
        if (reader := self._readers.get(group)) is None:
            return
        if not reader.subscriptions or reader.has_caught_up:  # the next leader does not answer for the origin yet
            self.withdraw(group)
            return
        self._set_forwarding(group, is_leaving)
        self._retiring[group] = self._readers.pop(group)
        nursery.start_soon(self._retire, group, reader, HANDOVER_S if is_leaving else 0)

    async def _retire(self, group: int, reader: _Reader, delay_s: float) -> None:
        await trio.sleep(delay_s)
        if self._retiring.get(group) is reader:
            self._store.withdraw_interest(list(reader.subscriptions))
            await trio.sleep(DRAIN_S)
        if self._retiring.get(group) is reader:
            self.withdraw(group)

    async def wait_retired(self) -> None:
        """Wait until the replicas that have withdrawn their interest have had the time to answer their last requests."""
        with trio.move_on_after(DRAIN_S):
            while self._retiring:
                await trio.sleep(POLL_MIN_S)

    def _set_forwarding(self, group: int, is_forwarding: bool) -> None:
        if is_forwarding == (group in self._forwarding):
            return
        self._forwarding ^= {group}
        account, _ = self._registry.by_group.get(group, (None, None))
        self._store.operate_nowait(ForwardGets(group, account.number if account and is_forwarding else None))

    def recheck_mirrors(self, changed: StreamAssignment) -> None:
        """Update the mirrors whose origin has the name of a stream that was created, updated, moved or deleted."""
        if (account := self._registry.find_account(changed.account)) is None:
            return
        for mirror in account.mirrors_named_for(changed.config.name):
            if (reader := self._readers.get(mirror.group)) is not None and reader.has_caught_up:
                self._resubscribe(mirror.group, reader)

    def _resubscribe(self, group: int, reader: _Reader) -> None:
        wanted: set[Subscription] = set()
        if (registered := self._registry.by_group.get(group)) is not None:
            account, stream = registered
            wanted = {
                Subscription(
                    account.number, f"{prefix}DIRECT.GET.{name}{suffix}", group << KIND_BITS | DIRECT_GET, QUEUE
                )
                for name in self._served_names(account, stream, reader)
                for prefix in api_prefixes(self._domain)
                for suffix in ("", ".>")
            }
        if wanted != reader.subscriptions:
            self._store.unsubscribe(list(reader.subscriptions - wanted))
            self._store.subscribe(list(wanted - reader.subscriptions))
            reader.subscriptions = frozenset(wanted)

    def _served_names(self, account: Account, stream: Stream, reader: _Reader) -> list[str]:
        """Return the stream names under which a replica answers."""
        config = stream.config
        if is_staged(config):
            return []
        names = [config.name] if config.allow_direct else []
        if config.mirror is None or not config.mirror_direct or forbids_stale_reads(config):
            return names
        if reader.has_caught_up and self._may_answer_for(config.mirror, account, stream):
            names.append(config.mirror.name)
        return names

    def _may_answer_for(self, source: StreamSource, account: Account, mirror: Stream) -> bool:
        """A mirror lags, so it must not share a queue group with a stream that is as close to the clients as it is."""
        named = account.streams.get(source.name)
        if source.is_external:
            return named is None or named is mirror
        if named is None or forbids_stale_reads(named.config):
            return False
        return all(map(self._is_in_other_cluster, named.assignment.hosts))

    def _awaits_catch_up(self, group: int, reader: _Reader) -> bool:
        """Return whether this node leads a mirror that is yet to answer for its origin. Followers know no lag."""
        _, stream = self._registry.by_group.get(group, (None, None))
        if stream is None or self._readers.get(group) is not reader:
            return False
        is_direct_mirror = stream.config.mirror is not None and stream.config.mirror_direct
        return is_direct_mirror and reader.is_leader and not reader.has_caught_up

    async def _poll_mirror(self, group: int, reader: _Reader) -> None:
        delay_s = POLL_MIN_S
        while self._awaits_catch_up(group, reader):
            await trio.sleep(delay_s)
            delay_s = min(2 * delay_s, POLL_MAX_S)
            # An ApiError means that the stream was removed concurrently.
            with Boundary(self._log, "the direct gets of a stream"), suppress(ApiError):
                views = await self._store.query(group, queries.Sources())
                reader.has_caught_up = any(view.seq and view.active >= 0 and view.lag < CAUGHT_UP_LAG for view in views)
        reader.is_polled = False
        if self._readers.get(group) is reader:
            with Boundary(self._log, "the direct gets of a stream"):
                self._resubscribe(group, reader)
