"""Remote interest in /routez, on natsfleet and nats-server."""

from __future__ import annotations

from typing import Any

import pytest

from tests.kit.clusters import PAIRS, clustered_pair, connected_client, pair_name, wait_for_delivery
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind

ACCOUNTS = """
accounts { X { users: [{user: x, password: x}] } }
http: "127.0.0.1:-1"
"""
X = {"user": "x", "pass": "x"}


async def get_routes(server: Server, query: str) -> list[dict[str, Any]]:
    """Return the routes that carry account X."""
    page = (await get(server, f"/routez{query}")).json()
    return [row for row in page["routes"] if row["subscriptions"] > 0 and row.get("account") != "$SYS"]


@pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
async def test_routez_lists_remote_subscriptions(kinds: tuple[ServerKind, ServerKind]) -> None:
    async with (
        clustered_pair(kinds, config=ACCOUNTS) as (one, other),
        connected_client(one, **X) as a,
        connected_client(other, **X) as b,
    ):
        await b.subscribe("news.*", sid="1")
        await b.subscribe("jobs", sid="2", queue="q")
        await b.subscribe("jobs", sid="3", queue="q")
        await wait_for_delivery(a, b, "known")
        [plain] = await get_routes(one, "")
        assert "subscriptions_list" not in plain and "subscriptions_list_detail" not in plain
        [listed] = await get_routes(one, "?subs=1")
        assert {"news.*", "jobs"} <= set(listed["subscriptions_list"])
        [detailed] = await get_routes(one, "?subs=detail")
        assert "subscriptions_list" not in detailed
        # nats-server omits the "R " prefix if the peer does not track leafnode interest separately.
        rows = [row | {"sid": "R " + row["sid"].removeprefix("R ")} for row in detailed["subscriptions_list_detail"]]
        by_sid = {row["sid"]: row for row in rows if row["sid"].startswith("R X ")}
        by_sid.pop("R X known", None)
        assert set(by_sid) == {"R X news.*", "R X jobs q"}
        assert by_sid["R X news.*"] == {"subject": "news.*", "sid": "R X news.*", "msgs": 0, "cid": detailed["rid"]}
        assert by_sid["R X jobs q"] == {
            "subject": "jobs",
            "qgroup": "q",
            "sid": "R X jobs q",
            "msgs": 0,
            "cid": detailed["rid"],
        }
