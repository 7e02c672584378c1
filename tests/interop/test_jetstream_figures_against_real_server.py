"""What monitoring says of streams, member by member as nats-server says it."""

from __future__ import annotations

from typing import Any

from tests.kit.clusters import client_of
from tests.kit.eventually import eventually
from tests.kit.jetstream import Asker
from tests.kit.monitoring import get
from tests.kit.rawclient import raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.sysclient import system_client

CONFIG = """
server_name: n1
jetstream { store_dir: $FOLDER/js, max_file: 1G, max_mem: 1G }
accounts {
  A { jetstream: { max_file: 1G, max_mem: 100M }, users: [ { user: a, password: p } ] }
  B { users: [ { user: b, password: p } ] }
}
"""
PATHS = (
    "/jsz", "/jsz?acc=A", "/jsz?accounts=1", "/jsz?accounts=1&streams=1", "/jsz?consumers=1&config=1", "/jsz?acc=NOPE",
    "/jsz?raft=1", "/jsz?streams=1&direct-consumers=1", "/jsz?limit=1&offset=1&accounts=1", "/healthz",
    "/healthz?js-enabled-only=1", "/healthz?js-server-only=1", "/healthz?account=A&stream=S", "/healthz?account=A&stream=NO",
    "/healthz?account=A&stream=S&consumer=C", "/healthz?account=A&stream=S&consumer=N", "/healthz?details=1",
    "/healthz?account=NO&details=1", "/healthz?account=A&stream=NO&details=1",
    "/healthz?account=A&stream=S&consumer=N&details=1",
)  # fmt: skip
VARYING = (
    "now", "ts", "created", "server_id", "store_dir", "first_ts", "last_ts", "uptime", "active", "last_active",
)  # fmt: skip


def without_accidents(value: Any) -> Any:
    """A page without what differs at each start, and without what we do more carefully."""
    if isinstance(value, dict):
        return [
            (name, "varies" if name in VARYING else without_accidents(member))
            for name, member in value.items()
            if name != "sync_always"
        ]
    if isinstance(value, list):
        # The real server shows streams in any order.
        return sorted((without_accidents(member) for member in value), key=str)
    return value


async def has_copied(server: Server) -> bool:
    """Whether the second of two messages is there. Asked over HTTP, since requests about streams are counted."""
    return bool((await get(server, "/jsz")).json()["messages"] == 2)


async def pages(kind: ServerKind) -> dict[str, Any]:
    """What a server with two streams says."""
    async with running_server(kind, config=CONFIG, monitoring=True) as server, raw_client(server) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True, user="a", **{"pass": "p"})).open()
        await js.stream("S")
        await js.publish("S.a")
        await js.stream("M", storage="memory", max_bytes=1000)
        await js.consumer("S", "C")
        await js.stream("COPY", subjects=[], mirror={"name": "S"})
        await eventually(lambda: has_copied(server), what="a copied message")
        async with client_of(server, user="b", **{"pass": "p"}, headers=True, no_responders=True) as other:
            await (await Asker(other).open()).refused("INFO", 10039)  # counts nowhere
        found = {path: await get(server, path) for path in PATHS}
        return {path: (page.status, without_accidents(page.json())) for path, page in found.items()}


async def test_the_figures_are_those_of_the_real_server() -> None:
    ours, theirs = await pages(ServerKind.OURS), await pages(ServerKind.REAL)
    for path in PATHS:
        assert ours[path] == theirs[path], path


ACCOUNT_REQUESTS = (
    ("A", b""), ("A", b'{"streams":true}'), ("A", b'{"consumer":true,"config":true,"limit":1,"offset":3}'),
    ("A", b'{"account":"B"}'), ("B", b""), ("NOPE", b""),
)  # fmt: skip


async def of_accounts(kind: ServerKind) -> list[Any]:
    """What a server with one stream says of single accounts on the system account."""
    config = CONFIG.replace("accounts {", "accounts { $SYS { users: [ { user: sys, password: sys } ] }")
    async with running_server(kind, config=config) as server, raw_client(server) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True, user="a", **{"pass": "p"})).open()
        await js.stream("S")
        await js.consumer("S", "C")
        async with system_client(server) as system:
            answers = [await system.ask(f"$SYS.REQ.ACCOUNT.{name}.JSZ", body) for name, body in ACCOUNT_REQUESTS]
        return [without_accidents([answer["data"], answer.get("error")]) for answer in answers]


async def test_single_accounts_are_described_as_by_the_real_server() -> None:
    ours, theirs = await of_accounts(ServerKind.OURS), await of_accounts(ServerKind.REAL)
    for request, own, wanted in zip(ACCOUNT_REQUESTS, ours, theirs, strict=True):
        assert own == wanted, request


async def traffic(kind: ServerKind) -> dict[str, Any]:
    """What a server and its accounts have counted once a client has filled a stream and read it."""
    async with running_server(kind, config=CONFIG, monitoring=True) as server, raw_client(server) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True, user="a", **{"pass": "p"})).open()
        await js.stream("S")
        for number in range(20):
            await js.publish("S.a", b"x" * number)
        await js.consumer("S", "C")
        await js.pull("S", "C", {"batch": 20})
        messages = [await js.received() for _ in range(20)]
        for message in messages:
            await js.ack(message)
        varz, accounts = (await get(server, "/varz")).json(), (await get(server, "/accstatz")).json()["account_statz"]
        [own] = [account for account in accounts if account["acc"] == "A"]
        counted = {name: varz[name] for name in varz if name.startswith(("in_", "out_"))}
        # Answers about streams have the time and names of servers in them, so what went out differs in its bytes.
        del counted["out_bytes"], counted["out_client_bytes"], own["sent"]["bytes"]
        return counted | {"sent": own["sent"], "received": own["received"]}


async def test_what_a_server_hands_to_its_streams_is_no_traffic() -> None:
    ours, theirs = await traffic(ServerKind.OURS), await traffic(ServerKind.REAL)
    assert ours == theirs
