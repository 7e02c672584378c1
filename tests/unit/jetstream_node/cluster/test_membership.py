"""The engine reports a loss of interest before the messages that it has received earlier."""

from __future__ import annotations

from unittest.mock import Mock

from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.roster import Roster
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine


async def test_last_announcement_of_a_dead_node_does_not_revive_it() -> None:
    local = Announcement(
        node_id=1,
        storage_epoch=1,
        incarnation=1,
        name="a",
        server_id="A",
        cluster="C",
        domain="",
        memory_bytes=1,
        file_bytes=1,
        store_format_max=12,
    )
    peer, interest = replace(local, node_id=2, name="b", server_id="B"), Mock()
    nodes = Membership(Roster(local), LeaderTracker(1), MetaStateMachine(), Mock(), interest, Mock())

    def is_online_after(announcement: Announcement) -> bool:
        nodes.on_announcement(announcement)
        return nodes.is_online(2)

    assert is_online_after(peer)
    on_interest = interest.watch.call_args.args[2]
    on_interest(False)
    assert is_online_after(peer)  # its interest has yet to arrive
    for returned in (peer, replace(peer, incarnation=2)):
        on_interest(True)
        assert is_online_after(peer)
        on_interest(False)
        assert is_online_after(returned) == (returned is not peer)
