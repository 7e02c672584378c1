"""Select the newest connections of an account that is over a limit, from the CONNZ responses of all servers.

Each server computes the same selection and closes its own part. A server that has already done so reports that many
fewer connections, so the others still select the same ones.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Annotated, Final

from msgspec import Meta, Struct

from natsfleet.router.connections.counts import Count

LEAFNODE_KIND: Final = "Leafnode"


class ListedConnection(Struct, frozen=True):
    """A row of a CONNZ response."""

    cid: int
    start: Annotated[datetime, Meta(tz=True)]
    kind: str = ""


class ConnectionPage(Struct, frozen=True):
    """A server's newest connections in one account. `total` includes those that did not fit on the page."""

    server_id: str
    total: int = 0
    connections: list[ListedConnection] | None = None


class ConnzResponse(Struct, frozen=True):
    """The envelope of a CONNZ response."""

    data: ConnectionPage


class Surplus(Struct, frozen=True, order=True):
    """A connection that must close."""

    start: datetime
    server_id: str
    cid: int


def select_surplus(pages: Sequence[ConnectionPage], *, limits: Count, leafnodes: Mapping[str, int]) -> list[Surplus]:
    """Return the clients and leafnodes beyond `limits`, where -1 means unlimited.

    `leafnodes` has each server's number of leafnodes, which an incomplete page does not show. A connection is selected
    only if no unlisted one can be newer, so one round may not be enough.
    """
    listed: dict[bool, list[Surplus]] = {False: [], True: []}
    totals, oldest_listed = Count(), list[datetime]()
    for page in pages:
        rows = page.connections or []
        for row in rows:
            listed[row.kind == LEAFNODE_KIND].append(Surplus(row.start, page.server_id, row.cid))
        leafnode_count = sum(row.kind == LEAFNODE_KIND for row in rows)
        if 0 < len(rows) < page.total:
            leafnode_count = max(leafnode_count, leafnodes.get(page.server_id, 0))
            oldest_listed.append(min(row.start for row in rows))
        totals += Count(page.total - leafnode_count, leafnode_count)
    surplus = _newest(listed[False], total=totals.clients, limit=limits.clients)
    surplus += _newest(listed[True], total=totals.leafnodes, limit=limits.leafnodes)
    return [connection for connection in surplus if all(connection.start >= start for start in oldest_listed)]


def _newest(connections: list[Surplus], *, total: int, limit: int) -> list[Surplus]:
    return sorted(connections, reverse=True)[: total - limit] if 0 <= limit < total else []
