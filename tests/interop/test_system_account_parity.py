"""Compare system account responses and events between a natsfleet cluster and a nats-server cluster."""

from __future__ import annotations

from typing import Any

import pytest

from tests.cluster.monitoring.test_system_account import monitored_pair, request_many
from tests.kit.clusters import connected_client
from tests.kit.json_shape import differences
from tests.kit.servers import ServerKind

PLAIN = ("STATSZ", "VARZ", "JSZ", "HEALTHZ", "RAFTZ")
WITH_OPTIONS = ("CONNZ", "SUBSZ", "ROUTEZ", "LEAFZ", "GATEWAYZ", "ACCOUNTZ")
OPTIONS = (
    b"",
    b'{"subscriptions":true}',
    b'{"subscriptions_detail":true,"subscriptions":true}',
    b'{"account":"APP"}',
)
REQUESTS = (
    *((f"$SYS.REQ.SERVER.PING.{name}", b"") for name in PLAIN),
    *((f"$SYS.REQ.SERVER.PING.{name}", options) for name in WITH_OPTIONS for options in OPTIONS),
    *((f"$SYS.REQ.ACCOUNT.APP.{name}", b"") for name in ("INFO", "CONNZ", "SUBSZ", "LEAFZ", "JSZ")),
    ("$SYS.REQ.ACCOUNT.PING.STATZ", b'{"include_unused":true}'),
)
# Go-specific fields, and subscription lists, whose order is arbitrary.
IGNORED_FIELDS = (
    "data.go",
    "data.git_commit?",
    "data.http_req_stats",
    "data.subscriptions_list",
    "data.routes[].subscriptions_list",
    "data.routes[].subscriptions_list_detail",
)


def sort_rows(response: dict[str, Any]) -> dict[str, Any]:
    """Sort the rows of a response, since neither server guarantees an order."""
    data = response.get("data") or {}
    if isinstance(data, dict):
        for name, key in (("routes", "account"), ("account_statz", "acc")):
            if isinstance(data.get(name), list):
                data[name].sort(key=lambda row: (row.get(key, ""), row.get("subscriptions", 0)))
    return response


async def collect_messages(kind: ServerKind) -> dict[Any, list[Any]]:
    """Return all system responses and connection events from a cluster with one client."""
    collected: dict[Any, list[Any]] = {}
    async with (
        monitored_pair((kind, kind)) as (_, joiner, system, other),
        connected_client(joiner, user="app", **{"pass": "app"}, name="x", lang="raw", version="1") as client,
    ):
        await client.subscribe("foo.*")
        for subject, body in REQUESTS:
            both = await request_many(system, subject, body)
            collected[subject, body] = [
                sort_rows(response) for response in sorted(both, key=lambda a: a["server"]["id"] == other)
            ]
        await system.subscribe("$SYS.ACCOUNT.APP.>", "$SYS.SERVER.ACCOUNT.APP.>")
        await request_many(system, f"$SYS.REQ.SERVER.{other}.IDZ", number=1)
        async with connected_client(joiner, user="app", **{"pass": "app"}, name="y"):
            for index in range(3):
                message = await system.next_message()
                collected["connect", index] = [message.subject, message.json()]
        for index in range(3):
            message = await system.next_message()
            collected["disconnect", index] = [message.subject, message.json()]
    return collected


async def test_system_messages_match_nats_server() -> None:
    ours, theirs = await collect_messages(ServerKind.NATSFLEET), await collect_messages(ServerKind.NATS_SERVER)
    mismatches = [
        f"{key}: {text}"
        for key, expected in theirs.items()
        for one, other in zip(ours[key], expected, strict=True)
        for text in (
            differences(
                one, other, ignore=(*IGNORED_FIELDS, "client.rtt?", "data.routes[].rtt?", "data.connections[].rtt?")
            )
            if isinstance(other, dict)
            else [f"expected {other}, got {one}"] * (one != other)
        )
    ]
    if mismatches:
        pytest.fail("\n".join(mismatches))
