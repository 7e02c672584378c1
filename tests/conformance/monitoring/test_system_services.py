"""Compressed responses, subscriber counts, user info and periodic events of the system account."""

from __future__ import annotations

import gzip
import itertools
import json
import time
from datetime import datetime

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.jetstream import header_block
from tests.kit.jwts import Issuer, account_jwt
from tests.kit.leafnode_peer import leaf_port
from tests.kit.s2 import StreamReader
from tests.kit.servers import ServerKind, running_server
from tests.kit.system_client import SystemClient, system_client
from tests.kit.tenants import OPERATOR, log_in, memory_resolver

ACCOUNTS = """
accounts {
  APP { users: [{user: app, password: app}], imports: [{service: {account: SYS, subject: "$SYS.DEBUG.SUBSCRIBERS"}}] }
  OTH { users: [{user: oth, password: oth}] }
  SYS { users: [{user: sys, password: sys}], exports: [{service: "$SYS.DEBUG.SUBSCRIBERS"}] }
}
system_account: SYS
"""
SUBSCRIBERS = "$SYS.DEBUG.SUBSCRIBERS"
SYS = {"user": "sys", "pass": "sys"}


@pytest.mark.parametrize(
    ("accepted", "encoding"), [("snappy", "snappy"), ("gzip, S2", "snappy"), ("gzip", "gzip"), ("br", "identity")]
)
async def test_accept_encoding(shared_server: StartServer, accepted: str, encoding: str) -> None:
    async with system_client(shared_server(ACCOUNTS)) as system:
        # The response spans several Snappy chunks.
        subjects = {f"encoded.{accepted[0]}.{'long.' * 20}{number}" for number in range(600)}
        await system.client.send("".join(f"SUB {subject} {subject}\r\n" for subject in subjects).encode())
        headers = header_block(f"Accept-Encoding: {accepted}")
        reply = await system.send("$SYS.REQ.SERVER.PING.CONNZ", b'{"subscriptions":true}', headers=headers)
        response = await system.next_message(reply)
    assert f"Content-Encoding: {encoding}\r\n".encode() in response.header
    body = {"snappy": StreamReader().read, "gzip": gzip.decompress, "identity": bytes}[encoding](response.payload)
    assert subjects <= {name for row in json.loads(body)["data"]["connections"] for name in row["subscriptions_list"]}
    assert (len(response.payload) < len(body) // 2) == (encoding != "identity")
    assert response.payload.startswith(b"\xff\x06\x00\x00sNaPpY") == (encoding == "snappy")


@pytest.mark.parametrize("user", ["sys", "app"])
async def test_subscriber_counts(shared_server: StartServer, login: Dial, user: str) -> None:
    server, options = shared_server(ACCOUNTS), {"headers": True, "no_responders": True}
    asker = await SystemClient(await login(server, user=user, **{"pass": user}, **options)).open()
    other = await SystemClient(await login(server, user="oth", **{"pass": "oth"}, **options)).open()
    for client in (asker.client, other.client):
        await client.subscribe("x.1", sid="1")
        await client.subscribe("x.1", sid="2", queue="q")
        await client.subscribe("x.*", sid="3", queue="r")
    counts = {b"x.1": 3, b"x.1 q": 1, b"x.2": 1, b"x.*": 3, b"x.> r": 1, b"*.1": 2, b"unknown": 0}
    assert {query: await asker.request(SUBSCRIBERS, query) for query in counts} == counts
    assert await other.request(SUBSCRIBERS, b"x.1") == "NATS/1.0 503"


async def test_user_info_has_permissions_and_expiry(shared_server: StartServer, dial: Dial) -> None:
    account = Issuer("account")
    server = shared_server(memory_resolver({account: account_jwt(account, OPERATOR)}))
    claims = {"pub": {"deny": ["a"]}, "sub": {"allow": ["_INBOX.>"]}, "members": {"exp": int(time.time()) + 1000}}
    user = await SystemClient(await log_in(await dial(server), account, **claims)).open()
    info = (await user.request("$SYS.REQ.USER.INFO"))["data"]
    assert info["permissions"] == {"publish": {"deny": ["a"]}, "subscribe": {"allow": ["_INBOX.>"]}}
    assert 900e9 < info["expires"] <= 1000e9


async def test_leafnode_in_system_account_carries_requests_and_events(server_kind: ServerKind, login: Dial) -> None:
    async with running_server(server_kind, config=ACCOUNTS + 'leafnodes { listen: "127.0.0.1:-1" }') as hub:
        remote = f'leafnodes {{ remotes: [{{ url: "nats://sys:sys@127.0.0.1:{leaf_port(hub)}", account: SYS }}] }}'
        async with (
            running_server(server_kind, config=f"server_name: edge\n{ACCOUNTS}{remote}") as edge,
            system_client(hub) as system,
            connected_client(edge, **SYS) as at_edge,
        ):
            await system.subscribe("$SYS.ACCOUNT.APP.CONNECT")
            await wait_for_delivery(at_edge, system.client, "probe")
            await wait_for_delivery(system.client, at_edge, "probe")
            await login(edge, user="app", **{"pass": "app"})
            assert (await system.next_message("CONNECT")).json()["server"]["name"] == "edge"
            response = await system.request("$SYS.REQ.SERVER.PING.VARZ", b'{"server_name":"edge"}')
            assert response["data"]["server_name"] == "edge"


async def test_periodic_events(server_kind: ServerKind, login: Dial) -> None:
    """STATSZ slows down to every 10 s, and CONNS repeats after 30 s for each account except the global one."""
    config = ACCOUNTS + "authorization { users: [{user: global, password: global}] }"
    async with running_server(server_kind, config=config) as server, system_client(server) as system:
        await system.subscribe("$SYS.SERVER.*.STATSZ", "$SYS.ACCOUNT.APP.SERVER.CONNS", "$SYS.ACCOUNT.$G.SERVER.CONNS")
        for user in ("global", "app"):
            await login(server, user=user, **{"pass": user})
        times: dict[str, list[float]] = {"STATSZ": [], "CONNS": []}
        while len(times["CONNS"]) < 2:
            message = await system.next_message(within_s=20)
            assert "$G" not in message.subject
            sent = datetime.fromisoformat(message.json()["server"]["time"])
            times[message.subject.rpartition(".")[2]].append(sent.timestamp())
    assert 29 < times["CONNS"][1] - times["CONNS"][0] < 35
    *_, slowing, steady = (after - before for before, after in itertools.pairwise(times["STATSZ"]))
    assert 7 < slowing < 12 and 9 < steady < 12
