"""`jetstream_cluster_migrate`: moves stream leaders off a node that has lost an account's leafnode connection."""

from __future__ import annotations

import random
from typing import Final

import trio

from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.replicas.transfers import LeaderTransfers

INTERVAL_S: Final = 1.0


async def migrate_leaders(
    machine: MetaStateMachine, nodes: Membership, leaders: LeaderTracker, transfers: LeaderTransfers
) -> None:
    """Transfer leadership to connected peers until cancelled. A stream without such a peer keeps its leader."""
    while True:
        await trio.sleep(INTERVAL_S)
        for account in nodes.local.disconnected_accounts:
            connected = {node.node_id for node in nodes.online_nodes() if account not in node.disconnected_accounts}
            for group, assignment in machine.by_group.items():
                is_affected = assignment.account == account and leaders.is_leader(group)
                if is_affected and (peers := sorted(connected.intersection(assignment.peers))):
                    # A random choice spreads the leaders, and gets past a peer that cannot catch up.
                    transfers.start(group, random.choice(peers))
