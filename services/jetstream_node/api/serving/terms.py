"""A change runs in the term that it was sent to, or after a planned handover from that term, or never.

A leader that was paused or cut off gets requests whose clients have long since repeated them at another leader.

See `docs/design/raft.md#api-requests`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from natsfleet.jetstream_node.api.serving.addressee import Addressee
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.replicas.transfers import LeaderTransfers
from natsfleet.jetstream_node.schema.errors import ApiError, unavailable
from natsfleet.jetstream_node.storage.worker_client import BEFORE_PROPOSAL, WorkerClient
from natsfleet.shared.engine.operations import ConfirmLeadership

TERM_ENDED: Final = "the leader that the request was sent to has been replaced, so try again"


class RequestTerms:
    """Decides whether this node may still execute or forward a change."""

    def __init__(self, store: WorkerClient, leaders: LeaderTracker, transfers: LeaderTransfers) -> None:
        self._store = store
        self._leaders = leaders
        self._transfers = transfers

    def current(self, group: int) -> Addressee:
        """Return this node as the leader of a group."""
        return Addressee(group=group, term=self._leaders.term(group))

    def is_current(self, addressee: Addressee, group: int) -> bool:
        """Return whether a change was sent to this node as the leader that it now is in `group`."""
        return self._leaders.is_leader(group) and addressee.is_leader_in(group, self._leaders.term(group))

    def has_handed_over(self, addressee: Addressee) -> bool:
        """Return whether the term is ending, or has just ended, in a planned handover."""
        term = self._transfers.handed_over_term(addressee.group)
        return term is not None and addressee.is_leader_in(addressee.group, term)

    async def check_may_pass_on(self, addressee: Addressee) -> None:
        """Raise ApiError unless a change may go on to another group or term. That needs a quorum to confirm its term."""
        if not self.has_handed_over(addressee) and not await self._confirm(addressee):
            raise unavailable(TERM_ENDED)

    async def _confirm(self, addressee: Addressee) -> bool:
        if not self.is_current(addressee, addressee.group):
            return False
        try:
            await self._store.operate(ConfirmLeadership(addressee.group))
        except ApiError:
            return self.has_handed_over(addressee)
        return self.is_current(addressee, addressee.group) or self.has_handed_over(addressee)

    @contextmanager
    def confine(self, addressee: Addressee) -> Iterator[None]:
        """Refuse the block's proposals to the group in any later term. A handler may wait long before it proposes."""
        is_running = True

        def check(group: int) -> None:
            # The tasks that a handler starts inherit this function, and may outlive the request.
            if is_running and group == addressee.group and self._leaders.term(group) != addressee.term:
                raise unavailable(TERM_ENDED)

        token = BEFORE_PROPOSAL.set(check)
        try:
            yield
        finally:
            is_running = False
            BEFORE_PROPOSAL.reset(token)
