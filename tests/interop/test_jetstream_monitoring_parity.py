"""Compare JetStream monitoring output with nats-server's, field by field."""

from __future__ import annotations

from typing import Any

from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import system_client

CONFIG = """
server_name: n1
jetstream { store_dir: $FOLDER/js, max_file: 1G, max_mem: 1G }
accounts {
  A { jetstream: { max_file: 1G, max_mem: 100M }, users: [ { user: a, password: p } ] }
  B { users: [ { user: b, password: p } ] }
}
"""
PATHS = (
    "/jsz",
    "/jsz?acc=A",
    "/jsz?accounts=1",
    "/jsz?accounts=1&streams=1",
    "/jsz?consumers=1&config=1",
    "/jsz?acc=NOPE",
    "/jsz?raft=1",
    "/jsz?streams=1&direct-consumers=1",
    "/jsz?limit=1&offset=1&accounts=1",
    "/healthz",
    "/healthz?js-enabled-only=1",
    "/healthz?js-server-only=1",
    "/healthz?account=A&stream=S",
    "/healthz?account=A&stream=NO",
    "/healthz?account=A&stream=S&consumer=C",
    "/healthz?account=A&stream=S&consumer=N",
    "/healthz?details=1",
    "/healthz?account=NO&details=1",
    "/healthz?account=A&stream=NO&details=1",
    "/healthz?account=A&stream=S&consumer=N&details=1",
)
VARYING = (
    "now",
    "ts",
    "created",
    "server_id",
    "store_dir",
    "first_ts",
    "last_ts",
    "uptime",
    "active",
    "last_active",
)


def normalize(value: Any) -> Any:
    """Mask values that vary between runs, and drop `sync_always`, where natsfleet's default differs.

    Also drop the `accounts` of an account, which is always 0 in nats-server and absent in natsfleet.
    """
    if isinstance(value, dict):
        return [
            (name, "varies" if name in VARYING else normalize(child))
            for name, child in value.items()
            if name != "sync_always" and not (name == "accounts" and "id" in value)
        ]
    if isinstance(value, list):
        # nats-server lists streams in arbitrary order.
        return sorted((normalize(child) for child in value), key=str)
    return value


async def is_mirrored(server: Server) -> bool:
    """Return whether the mirror has the message. This uses HTTP so that the API request counters do not change."""
    return bool((await get(server, "/jsz")).json()["messages"] == 2)


async def fetch_pages(kind: ServerKind) -> dict[str, Any]:
    """Return the normalized monitoring responses of a server with a few streams."""
    async with running_server(kind, config=CONFIG, monitoring=True) as server, raw_client(server) as client:
        js = await JetStreamClient(
            await client.connect(headers=True, no_responders=True, user="a", **{"pass": "p"})
        ).open()
        await js.create_stream("S")
        await js.publish("S.a")
        await js.create_stream("M", storage="memory", max_bytes=1000)
        await js.create_consumer("S", "C")
        await js.create_stream("COPY", subjects=[], mirror={"name": "S"})
        await eventually(lambda: is_mirrored(server), what="the message to be mirrored")
        async with connected_client(server, user="b", **{"pass": "p"}, headers=True, no_responders=True) as other:
            await (await JetStreamClient(other).open()).expect_api_error("INFO", 10039)  # must not be counted
        responses = {path: await get(server, path) for path in PATHS}
        return {path: (page.status, normalize(page.json())) for path, page in responses.items()}


async def test_jsz_and_healthz_match_nats_server() -> None:
    ours, theirs = await fetch_pages(ServerKind.NATSFLEET), await fetch_pages(ServerKind.NATS_SERVER)
    for path in PATHS:
        assert ours[path] == theirs[path], path


ACCOUNT_REQUESTS = (
    ("A", b""),
    ("A", b'{"streams":true}'),
    ("A", b'{"consumer":true,"config":true,"limit":1,"offset":3}'),
    ("A", b'{"account":"B"}'),
    ("B", b""),
    ("NOPE", b""),
)


async def fetch_account_jsz(kind: ServerKind) -> list[Any]:
    """Return the responses to per-account `JSZ` system requests, for a server with one stream."""
    config = CONFIG.replace("accounts {", "accounts { $SYS { users: [ { user: sys, password: sys } ] }")
    async with running_server(kind, config=config) as server, raw_client(server) as client:
        js = await JetStreamClient(
            await client.connect(headers=True, no_responders=True, user="a", **{"pass": "p"})
        ).open()
        await js.create_stream("S")
        await js.create_consumer("S", "C")
        async with system_client(server) as system:
            responses = [await system.request(f"$SYS.REQ.ACCOUNT.{name}.JSZ", body) for name, body in ACCOUNT_REQUESTS]
        return [normalize([response["data"], response.get("error")]) for response in responses]


async def test_account_jsz_matches_nats_server() -> None:
    ours, theirs = await fetch_account_jsz(ServerKind.NATSFLEET), await fetch_account_jsz(ServerKind.NATS_SERVER)
    for request, actual, expected in zip(ACCOUNT_REQUESTS, ours, theirs, strict=True):
        assert actual == expected, request


async def measure_traffic(kind: ServerKind) -> dict[str, Any]:
    """Return the server and account traffic counters after a client has filled and consumed a stream."""
    async with running_server(kind, config=CONFIG, monitoring=True) as server, raw_client(server) as client:
        js = await JetStreamClient(
            await client.connect(headers=True, no_responders=True, user="a", **{"pass": "p"})
        ).open()
        await js.create_stream("S")
        for number in range(20):
            await js.publish("S.a", b"x" * number)
        await js.create_consumer("S", "C")
        await js.pull("S", "C", {"batch": 20})
        messages = [await js.next_delivery() for _ in range(20)]
        for message in messages:
            await js.ack(message)
        varz, accounts = (await get(server, "/varz")).json(), (await get(server, "/accstatz")).json()["account_statz"]
        [account_stats] = [account for account in accounts if account["acc"] == "A"]
        counters = {name: varz[name] for name in varz if name.startswith(("in_", "out_"))}
        # API responses contain timestamps and server names, so the outbound byte counts differ.
        del counters["out_bytes"], counters["out_client_bytes"], account_stats["sent"]["bytes"]
        return counters | {"sent": account_stats["sent"], "received": account_stats["received"]}


async def test_internal_jetstream_traffic_is_not_counted() -> None:
    ours, theirs = await measure_traffic(ServerKind.NATSFLEET), await measure_traffic(ServerKind.NATS_SERVER)
    assert ours == theirs
