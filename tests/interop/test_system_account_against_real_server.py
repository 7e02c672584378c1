"""Two clusters, one of ours and one of real servers: the system account says the same in both."""

from __future__ import annotations

from typing import Any

import pytest

from tests.cluster.test_system_account import answers, watched
from tests.kit.clusters import client_of
from tests.kit.json_shape import differences
from tests.kit.servers import ServerKind

PLAIN = ("STATSZ", "VARZ", "JSZ", "HEALTHZ", "RAFTZ")
WITH_OPTIONS = ("CONNZ", "SUBSZ", "ROUTEZ", "LEAFZ", "GATEWAYZ", "ACCOUNTZ")
OPTIONS = (
    b"", b'{"subscriptions":true}', b'{"subscriptions_detail":true,"subscriptions":true}', b'{"account":"APP"}',
)  # fmt: skip
REQUESTS = (
    *((f"$SYS.REQ.SERVER.PING.{name}", b"") for name in PLAIN),
    *((f"$SYS.REQ.SERVER.PING.{name}", options) for name in WITH_OPTIONS for options in OPTIONS),
    *((f"$SYS.REQ.ACCOUNT.APP.{name}", b"") for name in ("INFO", "CONNZ", "SUBSZ", "LEAFZ", "JSZ")),
    ("$SYS.REQ.ACCOUNT.PING.STATZ", b'{"include_unused":true}'),
)
# What only a process of Go has, and subscriptions of all accounts, which come in no order.
BUT = ("data.go", "data.git_commit?", "data.http_req_stats", "data.subscriptions_list", "data.routes[].subscriptions_list",
       "data.routes[].subscriptions_list_detail")  # fmt: skip


def in_order(answer: dict[str, Any]) -> dict[str, Any]:
    """An answer whose rows are sorted, since neither server promises an order."""
    data = answer.get("data") or {}
    if isinstance(data, dict):
        for name, key in (("routes", "account"), ("account_statz", "acc")):
            if isinstance(data.get(name), list):
                data[name].sort(key=lambda row: (row.get(key, ""), row.get("subscriptions", 0)))
    return answer


async def told(kind: ServerKind) -> dict[Any, list[Any]]:
    """Everything that is asked and told in a cluster with one client, by what it is."""
    found: dict[Any, list[Any]] = {}
    async with (
        watched((kind, kind)) as (_, joiner, system, other),
        client_of(joiner, user="app", **{"pass": "app"}, name="x", lang="raw", version="1") as client,
    ):
        await client.subscribe("foo.*")
        for subject, body in REQUESTS:
            both = await answers(system, subject, body)
            found[subject, body] = [in_order(each) for each in sorted(both, key=lambda a: a["server"]["id"] == other)]
        await system.listen("$SYS.ACCOUNT.APP.>", "$SYS.SERVER.ACCOUNT.APP.>")
        await answers(system, f"$SYS.REQ.SERVER.{other}.IDZ", number=1)
        async with client_of(joiner, user="app", **{"pass": "app"}, name="y"):
            for at in range(3):
                message = await system.heard()
                found["came", at] = [message.subject, message.json()]
        for at in range(3):
            message = await system.heard()
            found["went", at] = [message.subject, message.json()]
    return found


async def test_a_cluster_says_the_same() -> None:
    ours, theirs = await told(ServerKind.OURS), await told(ServerKind.REAL)
    wrong = [
        f"{what}: {text}"
        for what, wanted in theirs.items()
        for one, other in zip(ours[what], wanted, strict=True)
        for text in (
            differences(one, other, but=(*BUT, "client.rtt?", "data.routes[].rtt?", "data.connections[].rtt?"))
            if isinstance(other, dict)
            else [f"wanted {other}, got {one}"] * (one != other)
        )
    ]
    if wrong:
        pytest.fail("\n".join(wrong))
