"""Every server selects the same newest connections."""

from __future__ import annotations

from datetime import UTC, datetime

from natsfleet.router.connections.counts import Count
from natsfleet.router.system.limits.surplus import LEAFNODE_KIND, ConnectionPage, ListedConnection, select_surplus


def page(server_id: str, *clients: int, leafnodes: tuple[int, ...] = (), unlisted: int = 0) -> ConnectionPage:
    """Each number is a connection's ID and its start time."""
    rows = [
        ListedConnection(cid, datetime.fromtimestamp(cid, UTC), LEAFNODE_KIND if cid in leafnodes else "Client")
        for cid in (*clients, *leafnodes)
    ]
    return ConnectionPage(server_id, len(rows) + unlisted, rows)


def select(*pages: ConnectionPage, limits: Count, **leafnodes: int) -> list[int]:
    return sorted(surplus.cid for surplus in select_surplus(pages, limits=limits, leafnodes=leafnodes))


def test_selection_is_the_same_after_one_server_has_closed_its_part() -> None:
    assert select(page("A", 1, 3, 5), page("B", 2, 4), limits=Count(3, -1)) == [4, 5]
    assert select(page("A", 1, 3), page("B", 2, 4), limits=Count(3, -1)) == [4]


def test_clients_and_leafnodes_have_separate_limits() -> None:
    pages = page("A", 5, leafnodes=(1,)), page("B", 6, leafnodes=(2,))
    assert select(*pages, limits=Count(2, 1)) == [2]
    assert select(*pages, limits=Count(1, -1)) == [6]


def test_connection_is_kept_while_an_unlisted_one_may_be_newer() -> None:
    assert select(page("A", 8, 9, unlisted=3), page("B", 1), limits=Count(3, -1)) == [8, 9]


def test_unlisted_leafnodes_are_not_taken_for_clients() -> None:
    assert select(page("A", 8, 9, unlisted=3), limits=Count(2, -1), A=3) == []
