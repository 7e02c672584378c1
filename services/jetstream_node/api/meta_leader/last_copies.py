"""Finds the streams that could lose acknowledged messages if the nodes that are down were given up."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from natsfleet.jetstream_node.meta.placement import has_quorum
from natsfleet.jetstream_node.meta.removal import may_lose_messages
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc


async def list_unvouched(assignments: Sequence[StreamAssignment], rpc: PeerRpc) -> list[StreamAssignment]:
    """Return the streams that can have acknowledged a message without any replica that is known to be intact.

    A node that is online can have lost its replica, so one that does not vouch for it counts as empty.
    """
    intact = await rpc.fetch_intact_replicas([each.group for each in assignments])
    unvouched = []
    for assignment in assignments:
        holders = [host for host in assignment.hosts if assignment.group in intact.get(host, ())]
        if may_lose_messages(assignment, holders):
            unvouched.append(assignment)
    return unvouched


async def list_endangered(
    assignments: Sequence[StreamAssignment], rpc: PeerRpc, is_online: Callable[[int], bool]
) -> list[StreamAssignment]:
    """Return the streams for which no online node is known to have every acknowledged message."""
    endangered = []

    async def check_leader(assignment: StreamAssignment) -> None:
        """A leader that a quorum follows has every message, whichever nodes vote and whatever they have told."""
        may_have_leader = bool(assignment.move_index) or has_quorum(assignment.peers, is_online)
        if not may_have_leader or not await rpc.has_leader(assignment.group):
            endangered.append(assignment)

    unvouched = await list_unvouched(assignments, rpc)
    async with trio.open_nursery() as nursery:
        for assignment in unvouched:
            nursery.start_soon(check_leader, assignment)
    return endangered
