"""Tells the routers which groups this node leads, so that messages and API requests find their leader.

See `docs/design/raft.md#claims`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.jetstream_node.streams.subjects import iter_claimed_subjects
from natsfleet.jetstream_node.transport.interest import InterestWatches
from natsfleet.jetstream_node.transport.tags import CLAIM_TAG, SWAP_TAG
from natsfleet.shared.engine.messages import Message, Subscription
from natsfleet.shared.engine.native import StreamWorker
from natsfleet.shared.engine.operations import META
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.internal_subjects import API_CLAIM, claim_queue, silent_node

CONFIRM_TIMEOUT_S: Final = 1.0
"""How long a node waits for the routers to confirm. One that hangs never does."""
WARNING_INTERVAL_S: Final = 60.0
"""A router that is late is so for every group that changes its leader then, which can be thousands."""
_SWAP_KEY: Final = 0xFFFF_FFFF << 32
"""With the replacement's group number, the key of a swap. Must match `is_swap` in `engine/core/src/protocol/claim.rs`."""


class Claims:
    """Claims the groups that this node serves, as long as every node of the cluster can do the same."""

    def __init__(
        self,
        worker: StreamWorker,
        interest: InterestWatches,
        registry: Registry,
        leaders: LeaderTracker,
        nodes: Membership,
        machine: MetaStateMachine,
        log: Logger,
        *,
        system: int | None,
    ) -> None:
        self._worker = worker
        self._interest = interest
        self._registry = registry
        self._leaders = leaders
        self._nodes = nodes
        self._machine = machine
        self._log = log
        self._system = system
        self.is_enabled = False
        """Whether messages can be forwarded to leaders."""
        self._served: set[int] = set()
        self._suspended: set[int] = set()
        self._claims: dict[int, list[Subscription]] = {}
        self._silent: set[Subscription] = set()
        self._stopped: set[int] = set()
        self._warned_s = -math.inf

    def offer(self, group: int) -> None:
        """Claim a group whose subscriptions are complete."""
        self._served.add(group)
        self._check_enabled()
        self.update(group)

    def withdraw(self, group: int) -> None:
        """End the claims of a group that no other node will take over."""
        self._served.discard(group)
        self.update(group)

    def update(self, group: int) -> None:
        """Bring the claims of a group in line with its assignment."""
        is_wanted = self.is_enabled and group in self._served and group not in self._suspended
        before, after = set(self._claims.pop(group, ())), self._list_claims(group) if is_wanted else []
        if ended := before.difference(after):
            self._worker.unsubscribe(list(ended))
        if added := [claim for claim in after if claim not in before]:
            self._worker.subscribe(added)
        if after:
            self._claims[group] = after

    def _list_claims(self, group: int) -> list[Subscription]:
        """The claim of API requests comes first, so that routers release those together with the other messages."""
        if group == META and self._system is not None:
            number, subjects, is_replicated = self._system, [API_CLAIM], True
        elif (registered := self._registry.by_group.get(group)) is not None:
            account, stream = registered
            number, subjects = account.number, [f"{API_CLAIM}.{stream.name}"]
            if is_replicated := len(stream.assignment.hosts) > 1:
                subjects += iter_claimed_subjects(account, stream, domain=self._nodes.local.domain)
        else:
            return []
        term, node = self._leaders.term(group), self._leaders.local_id
        queue = claim_queue(self._key(group), term=term, node=node, is_replicated=is_replicated)
        return [Subscription(number, subject, CLAIM_TAG | group, queue) for subject in subjects]

    def _key(self, group: int) -> int:
        return (self._nodes.local.meta_id & 0xFFFF_FFFF) << 32 | group

    def on_leader_change(self, group: int) -> None:
        """Let the routers wait for the successor in a group that this node no longer leads."""
        if not self._leaders.is_leader(group):
            self.suspend_nowait(group)
            self._served.discard(group)
            self._suspended.discard(group)
        elif group == META:
            self.offer(META)
        elif group in self._claims:
            self.update(group)  # a request runs only in the term of the claim that it has followed

    def on_deleted(self, group: int) -> None:
        """Stop this node's router from waiting for the leader of a deleted stream."""
        if self.is_enabled:
            self._worker.end_claims(self._key(group))

    def suspend_nowait(self, group: int, watch: int = 0) -> None:
        """Have the routers keep a group's messages until `resume`, or until another node claims the group."""
        self._suspended.add(group)
        if group in self._claims:
            self._worker.suspend_claims(self._key(group), watch)
            self.update(group)

    async def suspend(self, group: int) -> bool:
        """Like `suspend_nowait`, but wait for the messages that are on their way. Return whether the group had claims."""
        if group not in self._claims:
            self.suspend_nowait(group)
            return False
        await self._wait_suspended(lambda watch: self.suspend_nowait(group, watch))
        return True

    async def wait_arrived(self, group: int) -> None:
        """Wait for the messages that were on their way when this node lost its leadership of a group."""
        if self.is_enabled:
            await self._wait_suspended(lambda watch: self._worker.suspend_claims(self._key(group), watch))

    async def _wait_suspended(self, suspend: Callable[[int], None]) -> None:
        with trio.move_on_after(CONFIRM_TIMEOUT_S) as scope:
            await self._interest.wait_confirmed(suspend)
        if scope.cancelled_caught and trio.current_time() >= self._warned_s + WARNING_INTERVAL_S:
            self._warned_s = trio.current_time()
            self._log.warn(
                f"JetStream: a router has not confirmed a change of leader within {CONFIRM_TIMEOUT_S:g} s; "
                "the requests that it has already sent may time out"
            )

    @property
    def may_swap(self) -> bool:
        """Whether publishes can wait for a replacement."""
        return len(self._machine.nodes) < 2 or self.is_enabled

    async def suspend_for(self, account: Account, replacement: Stream) -> None:
        """Have the routers keep the publishes for a staged replacement, and wait for those that are on their way."""
        await self._claim_briefly(replacement, self._list_swap_claims(account, replacement, is_final=False))

    async def cancel_for(self, account: Account, replacement: Stream) -> None:
        """Undo `suspend_for`, and wait until this node's router has got what was kept. It refuses what no stream takes."""
        await self._claim_briefly(replacement, self._list_swap_claims(account, replacement, is_final=True))

    async def _claim_briefly(self, replacement: Stream, claims: list[Subscription]) -> None:
        def suspend(watch: int) -> None:
            self._worker.subscribe(claims)
            self._worker.suspend_claims(_SWAP_KEY | replacement.group, watch)
            self._worker.unsubscribe(claims)

        await self._wait_suspended(suspend)

    @contextmanager
    def releasing_for(self, account: Account, replacement: Stream) -> Iterator[None]:
        """Have the routers send this node the publishes that they have kept for a replacement, which it now serves."""
        claims = self._list_swap_claims(account, replacement, is_final=True)
        self._worker.subscribe(claims)
        yield
        self._worker.unsubscribe(claims)

    def _list_swap_claims(self, account: Account, replacement: Stream, *, is_final: bool) -> list[Subscription]:
        """To a router, a swap is a group whose first leader hands over to a second one, which has no successor."""
        group, config = replacement.group, replacement.assignment.final_config or replacement.config
        key, node = _SWAP_KEY | group, self._leaders.local_id
        queue = claim_queue(key, term=2 if is_final else 1, node=node, is_replicated=not is_final)
        return [Subscription(account.number, subject, SWAP_TAG | group, queue) for subject in config.subjects]

    async def suspend_all(self) -> None:
        """Suspend every claimed group. The routers confirm in order, so only the last one needs a confirmation."""
        groups = list(self._claims)
        for group in groups[:-1]:
            self.suspend_nowait(group)
        if groups:
            await self.suspend(groups[-1])

    async def flush_output(self, group: int) -> None:
        """Wait until no message that the group's next leader republishes can overtake one of this node."""
        await self._interest.wait_confirmed(lambda watch: self._worker.flush_output(self._key(group), watch))

    def resume(self, group: int) -> None:
        """Claim a suspended group again."""
        self._suspended.discard(group)
        self.update(group)

    async def wait_forwarded(self) -> None:
        """Wait until this node's router has passed on the messages that waited for other leaders."""
        if self.is_enabled:
            with trio.move_on_after(CONFIRM_TIMEOUT_S):
                await self._interest.wait_confirmed(self._worker.await_forwarding)

    def forward(self, group: int, request: Message, *, receipt: int) -> None:
        """Send an API request to the leader of a group, as soon as it has one. That node sends the `receipt`."""
        self._worker.forward_request(self._key(group), request, receipt)

    def send_receipt(self, receipt: int) -> None:
        """Let a router go on with the messages that a finished request's client has sent after it."""
        self._worker.send_receipt(receipt)

    def review(self) -> None:
        """Follow the state of the other nodes. Call after each announcement, including this node's own."""
        self._check_enabled()
        if self._system is None:
            return
        peers = self._nodes.peers().values()
        self._end_waits_for({peer.node_id for peer in peers if peer.is_stopping and peer.is_leaving})
        silent = {
            Subscription(self._system, silent_node(peer.node_id), CLAIM_TAG)
            for peer in peers
            if self.is_enabled and not peer.is_leaving and not self._nodes.is_online(peer.node_id)
        }
        if silent != self._silent:
            self._worker.unsubscribe(list(self._silent - silent))
            self._worker.subscribe(list(silent - self._silent))
            self._silent = silent

    def _end_waits_for(self, stopped: set[int]) -> None:
        """Stop this node's router from waiting for the leaders of streams whose hosts have all been shut down."""
        added, self._stopped = stopped - self._stopped, stopped
        for group, assignment in self._machine.by_group.items() if added and len(stopped) > 1 else ():
            hosts = assignment.hosts
            if self.is_enabled and len(hosts) > 1 and stopped.issuperset(hosts) and not added.isdisjoint(hosts):
                self._worker.end_claims(self._key(group))

    def _check_enabled(self) -> None:
        if self._may_claim() == self.is_enabled:
            return
        self.is_enabled = not self.is_enabled
        self._worker.set_meta_key(self._key(META))
        for group in self._served:
            self.update(group)
        for group in () if self.is_enabled else (META, *self._machine.by_group):
            self._worker.end_claims(self._key(group))

    def _may_claim(self) -> bool:
        return self._system is not None and len(self._machine.nodes) > 1 and not self._nodes.conflict
