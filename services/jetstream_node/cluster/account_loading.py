"""Loads the accounts that this node needs although none of their clients has connected to it.

See `docs/design/identity.md#loading-accounts`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine, StreamAssignment
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.jetstream_node.transport.tags import LOAD_ACCOUNT_TAG
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Subscription
from natsfleet.shared.engine.native import StreamWorker
from natsfleet.shared.engine.operations import META
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.wire.internal_subjects import loaded_marker, loaded_response

CHECK_INTERVAL_S: Final = 0.5
RETRY_MAX_S: Final = 30.0
MARKER_LIFETIME_S: Final = 1.0
"""No login waits longer than this for a `loaded_marker`."""
WAITING_MAX: Final = 10_000
"""Limit on unanswered requests. The oldest is dropped, and its sender has given up by then."""


class AccountLoading:
    """Serves `LOAD_ACCOUNT`, and loads the accounts that own streams. `look_up` asks the resolver for an account.

    `machine` is given only with a cache or URL resolver. The others load the owners of streams by themselves.
    """

    def __init__(
        self,
        registry: Registry,
        leaders: LeaderTracker,
        publisher: Publisher,
        worker: StreamWorker,
        *,
        domain: str,
        look_up: Callable[[str], None],
        machine: MetaStateMachine | None,
    ) -> None:
        self._machine = machine
        self._registry = registry
        self._leaders = leaders
        self._publisher = publisher
        self._response = loaded_response(domain)
        self._worker = worker
        self._marker = loaded_marker(self._response)
        self._marked_until: dict[int, float] = {}
        """When the subscription to the marker ends, by account number."""
        self._look_up = look_up
        self._waiting: dict[bytes, str] = {}
        """The account of each unanswered request, by reply subject."""

    def on_request(self, request: Delivery) -> None:
        account = request.payload.decode(errors="replace")
        if request.account != self._publisher.system or not request.reply or not is_public(account, KeyKind.ACCOUNT):
            return
        if (loaded := self._find_loaded(account)) is not None:
            self._respond(request.reply, loaded)
            return
        if len(self._waiting) >= WAITING_MAX:
            del self._waiting[next(iter(self._waiting))]
        self._waiting[request.reply] = account
        self._look_up(account)

    def on_accounts_changed(self) -> None:
        """Answer the requests whose accounts have arrived. Call this after subscribing to their API."""
        for reply, account in list(self._waiting.items()):
            if (loaded := self._find_loaded(account)) is not None:
                del self._waiting[reply]
                self._respond(reply, loaded)

    def _find_loaded(self, name: str) -> Account | None:
        account = self._registry.find_account(name)
        return None if account is None or account.is_removed else account

    def _respond(self, reply: bytes, account: Account) -> None:
        # Without a leader every node answers, so that no login waits for an election.
        if self._leaders.leader_of(META) in (0, self._leaders.local_id) and self._publisher.system is not None:
            if account.number not in self._marked_until:
                self._worker.subscribe([Subscription(account.number, self._marker, LOAD_ACCOUNT_TAG)])
            self._marked_until[account.number] = trio.current_time() + MARKER_LIFETIME_S
            self._publisher.publish(self._publisher.system, reply, self._response)

    async def remove_markers(self) -> None:
        """Keep unsubscribing from the markers for which no login waits any more."""
        while True:
            await trio.sleep(MARKER_LIFETIME_S)
            for number in [number for number, until in self._marked_until.items() if until <= trio.current_time()]:
                del self._marked_until[number]
                self._worker.unsubscribe([Subscription(number, self._marker, LOAD_ACCOUNT_TAG)])

    def list_unloaded(self) -> list[StreamAssignment]:
        """Return the streams whose account the resolver has yet to supply."""
        machine, registry = self._machine, self._registry
        if machine is None or len(registry.by_group) >= len(machine.assignments):
            return []
        return [each for each in machine.assignments.values() if registry.find_account(each.account) is None]

    async def load_stream_owners(self) -> None:
        """Keep asking for the missing accounts of streams."""
        asked: set[str] = set()
        pause_s, retry_at = CHECK_INTERVAL_S, 0.0
        while self._machine is not None:
            missing = {assignment.account for assignment in self.list_unloaded()}
            if missing - asked or trio.current_time() >= retry_at:
                pause_s = CHECK_INTERVAL_S if missing - asked else min(2 * pause_s, RETRY_MAX_S)
                asked, retry_at = missing, trio.current_time() + pause_s
                for account in missing:
                    self._look_up(account)
            await wait_for_tick(CHECK_INTERVAL_S)
