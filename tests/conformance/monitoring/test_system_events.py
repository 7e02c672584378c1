"""System account events about connections, accounts and servers."""

from __future__ import annotations

import signal
from typing import Any

import pytest

from tests.kit.eventually import eventually
from tests.kit.leafnode_peer import leaf_peer, leaf_port
from tests.kit.raw_client import Message, raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import quiesced_system_client, system_client
from tests.kit.user_keys import UserKey

KEY = UserKey()
CONFIG = f"""
server_name: told
server_tags: ["az:1"]
server_metadata: {{ rack: r1 }}
accounts {{
  APP {{ users: [ {{ user: app, password: app }} ] }}
  OTH {{ users: [ {{ user: oth, password: oth }}, {{ nkey: {KEY.public} }} ] }}
  ONE {{ users: [ {{ user: one, password: one }} ], limits {{ max_conn: 1 }} }}
  SYS {{ users: [ {{ user: sys, password: sys }} ] }}
}}
system_account: SYS
leafnodes {{ listen: "127.0.0.1:-1" }}
"""
SERVER = ["name", "host", "id", "ver", "tags", "metadata", "feature_flags", "jetstream", "flags", "seq", "time"]
COMMON_FIELDS = ["type", "id", "timestamp"]
CONNS = [
    *COMMON_FIELDS,
    "server",
    "acc",
    "name",
    "conns",
    "leafnodes",
    "total_conns",
    "num_subscriptions",
    "sent",
    "received",
    "slow_consumers",
]
STATSZ = [
    "start",
    "mem",
    "cores",
    "cpu",
    "connections",
    "total_connections",
    "active_accounts",
    "subscriptions",
    "sent",
    "sent_to_clients",
    "received",
    "received_from_clients",
    "slow_consumers",
    "active_servers",
    "gomaxprocs",
]
KIND = "io.nats.server.advisory.v1."


@pytest.fixture
def server(shared_server: Any) -> Server:
    instance: Server = shared_server(CONFIG)
    return instance


def parse_event(message: Message, *, kind: str, fields: list[str]) -> dict[str, Any]:
    """Validate an event's envelope and return its body."""
    body: dict[str, Any] = message.json()
    assert list(body) == [*COMMON_FIELDS, *fields], body
    assert body["type"] == KIND + kind and len(body["id"]) == 22 and body["timestamp"].endswith("Z")
    # A nats-server leafnode uses its server name as the cluster name.
    assert [key for key in body["server"] if key != "cluster"] == SERVER
    assert message.reply == "" and message.header == b""
    return body


def parse_connect(message: Message) -> dict[str, Any]:
    client: dict[str, Any] = parse_event(message, kind="client_connect", fields=["server", "client"])["client"]
    return client


def parse_disconnect(message: Message) -> dict[str, Any]:
    return parse_event(message, kind="client_disconnect", fields=["server", "client", "sent", "received", "reason"])


async def test_connect_event(server: Server) -> None:
    async with quiesced_system_client(server) as system, raw_client(server) as client:
        await system.subscribe("$SYS.ACCOUNT.APP.CONNECT")
        await client.connect(user="app", **{"pass": "app"}, name="n", lang="raw", version="1.0")
        message = await system.next_message()
        assert message.subject == "$SYS.ACCOUNT.APP.CONNECT"
        client_info = parse_connect(message)
        assert client_info.pop("start").endswith("Z")
        assert list(client_info.items()) == [
            ("host", "127.0.0.1"),
            ("id", client.info["client_id"]),
            ("acc", "APP"),
            ("user", "app"),
            ("name", "n"),
            ("lang", "raw"),
            ("ver", "1.0"),
            ("name_tag", "APP"),
            ("kind", "Client"),
            ("client_type", "nats"),
        ]


async def test_disconnect_event_includes_traffic(server: Server) -> None:
    async with quiesced_system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.APP.DISCONNECT")
        async with raw_client(server) as client:
            await client.connect(user="app", **{"pass": "app"}, name="n", echo=True)
            await client.subscribe("left.*")
            await client.send(b"PUB left.a 2\r\nhi\r\nPUB nobody 3\r\nyou\r\n")
            await client.expect_message()
            cid = client.info["client_id"]
        body = parse_disconnect(await system.next_message())
        client_info = body["client"]
        assert [key for key in client_info if key != "rtt"] == [
            "start",
            "host",
            "id",
            "acc",
            "user",
            "name",
            "stop",
            "name_tag",
            "kind",
            "client_type",
        ]
        assert (client_info["id"], client_info["stop"]) == (cid, body["timestamp"])
        assert (body["sent"], body["received"]) == ({"msgs": 2, "bytes": 5}, {"msgs": 1, "bytes": 2})
        assert body["reason"] == "Client Closed"


async def test_nkey_user_is_identified_by_key(server: Server) -> None:
    async with quiesced_system_client(server) as system, raw_client(server) as client:
        await system.subscribe("$SYS.ACCOUNT.OTH.CONNECT")
        await client.connect(**KEY.credentials(client.info["nonce"]))
        client_info = parse_connect(await system.next_message())
        assert (client_info["user"], client_info["issuer_key"], client_info["name_tag"]) == (KEY.public, "OTH", "OTH")


async def test_conns_event_uses_both_subjects(server: Server) -> None:
    async with quiesced_system_client(server) as system:
        await system.subscribe("$SYS.*.ACCOUNT.OTH.CONNS", "$SYS.ACCOUNT.OTH.SERVER.CONNS")
        seen = []
        async with raw_client(server) as client:
            await client.connect(user="oth", **{"pass": "oth"})
            seen += [await system.next_message(), await system.next_message()]
            await client.ping_pong()
        seen += [await system.next_message(), await system.next_message()]
        assert [message.subject for message in seen] == [
            "$SYS.SERVER.ACCOUNT.OTH.CONNS",
            "$SYS.ACCOUNT.OTH.SERVER.CONNS",
        ] * 2
        bodies = [parse_event(message, kind="account_connections", fields=CONNS[3:]) for message in seen]
        assert [body["conns"] for body in bodies] == [1, 1, 0, 0]
        first, again = bodies[:2]
        assert first["id"] == again["id"] and first["timestamp"] == again["timestamp"]
        assert again["server"]["seq"] > first["server"]["seq"]
        assert (first["acc"], first["name"], first["leafnodes"], first["total_conns"]) == ("OTH", "OTH", 0, 1)
        none = {"msgs": 0, "bytes": 0}
        assert first["sent"] == none | {"gateways": none, "routes": none, "leafs": none}


async def test_event_order(server: Server) -> None:
    async with quiesced_system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.ONE.>", "$SYS.SERVER.ACCOUNT.ONE.>")
        async with raw_client(server) as client:
            await client.connect(user="one", **{"pass": "one"})
            on_connect = [(await system.next_message()).subject for _ in range(3)]
        on_disconnect = [(await system.next_message()).subject for _ in range(3)]
    conns = ["$SYS.SERVER.ACCOUNT.ONE.CONNS", "$SYS.ACCOUNT.ONE.SERVER.CONNS"]
    assert on_connect == [*conns, "$SYS.ACCOUNT.ONE.CONNECT"]
    assert on_disconnect == [*conns, "$SYS.ACCOUNT.ONE.DISCONNECT"]


async def test_auth_failure_emits_error_and_disconnect(server: Server) -> None:
    async with quiesced_system_client(server) as system:
        error = f"$SYS.SERVER.{system.server_id}.CLIENT.AUTH.ERR"
        await system.subscribe(error, "$SYS.ACCOUNT.$G.>")
        async with raw_client(server) as client:
            await client.send_connect(user="bad", **{"pass": "no"}, name="r", lang="raw", version="2")
            await client.expect_err_and_close("Authorization Violation")
        first, second = await system.next_message(), await system.next_message()
        assert (first.subject, second.subject) == (error, "$SYS.ACCOUNT.$G.DISCONNECT")
        for message in (first, second):
            body = parse_disconnect(message)
            assert body["reason"] == "Authentication Failure"
            client_info = body["client"]
            assert (client_info["acc"], client_info["name_tag"], client_info["user"], client_info["name"]) == (
                "$G",
                "$G",
                "bad",
                "r",
            )


async def test_disconnect_before_connect_uses_global_account(server: Server) -> None:
    async with quiesced_system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.>", "$SYS.SERVER.*.CLIENT.AUTH.ERR")
        async with raw_client(server):
            pass
        message = await system.next_message()
        assert message.subject == "$SYS.ACCOUNT.$G.DISCONNECT"
        client_info = parse_disconnect(message)["client"]
        assert list(client_info) == ["start", "host", "id", "acc", "stop", "name_tag", "kind", "client_type"]


async def test_connection_limit_event_uses_target_account(server: Server) -> None:
    async with quiesced_system_client(server) as system, raw_client(server) as one, raw_client(server) as other:
        await system.subscribe("$SYS.ACCOUNT.>", "$SYS.SERVER.ACCOUNT.>")
        await one.connect(user="one", **{"pass": "one"})
        await system.next_message(".CONNECT")
        await other.send_connect(user="one", **{"pass": "one"})
        await other.expect_err_and_close("maximum account active connections exceeded")
        message = await system.next_message()
        assert message.subject == "$SYS.ACCOUNT.ONE.DISCONNECT"
        body = parse_disconnect(message)
        assert (body["client"]["user"], body["reason"]) == ("one", "Maximum Account Connections Exceeded")


async def test_account_switch_updates_both_accounts(server: Server) -> None:
    async with quiesced_system_client(server) as system, raw_client(server) as client:
        await system.subscribe("$SYS.ACCOUNT.*.SERVER.CONNS", "$SYS.ACCOUNT.*.CONNECT")
        await client.connect(user="app", **{"pass": "app"})
        await system.next_message(".CONNECT")
        await client.send_connect(user="oth", **{"pass": "oth"})
        left, joined, connect = [await system.next_message() for _ in range(3)]
        assert left.subject == "$SYS.ACCOUNT.APP.SERVER.CONNS" and joined.subject == "$SYS.ACCOUNT.OTH.SERVER.CONNS"
        assert connect.subject == "$SYS.ACCOUNT.OTH.CONNECT"


async def test_leafnode_events(server: Server) -> None:
    async with quiesced_system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.APP.>")
        async with leaf_peer(server) as leaf:
            await leaf.join("leafy", user="app", **{"pass": "app"}, server_id="X")
            conns_event, connect = await system.next_message(), await system.next_message()
            assert (
                conns_event.json()["conns"],
                conns_event.json()["leafnodes"],
                conns_event.json()["total_conns"],
            ) == (0, 1, 1)
            client_info = parse_connect(connect)
            assert list(client_info) == ["start", "host", "id", "acc", "user", "name", "ver", "name_tag", "kind"]
            assert (client_info["name"], client_info["ver"], client_info["kind"]) == ("leafy", "2.15.1", "Leafnode")
        await system.next_message("CONNS")
        body = parse_disconnect(await system.next_message("DISCONNECT"))
        assert (body["client"]["kind"], body["reason"]) == ("Leafnode", "Client Closed")


async def test_leafnode_connect_event_with_gateways(server_kind: ServerKind) -> None:
    config = CONFIG + 'gateway { name: G, listen: "127.0.0.1:-1" }'
    async with running_server(server_kind, config=config) as server, system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.APP.CONNECT", "$SYS.ACCOUNT.APP.LEAFNODE.CONNECT")
        async with leaf_peer(server) as leaf:
            await leaf.join("leafy", user="app", **{"pass": "app"}, server_id="X")
            first, second = await system.next_message(), await system.next_message()
            assert [first.subject, second.subject] == ["$SYS.ACCOUNT.APP.CONNECT", "$SYS.ACCOUNT.APP.LEAFNODE.CONNECT"]
            body = second.json()
            assert (list(body), body["acc"], body["server"]["cluster"]) == (["server", "acc"], "APP", "G")


async def test_solicited_leafnode_events_have_no_name(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=CONFIG) as hub:
        url = f"nats://app:app@127.0.0.1:{leaf_port(hub)}"
        accounts = CONFIG.replace('leafnodes { listen: "127.0.0.1:-1" }', "").replace("told", "spoke")
        spoke = accounts + f'leafnodes {{ reconnect: "100ms", remotes: [ {{ url: "{url}", account: APP }} ] }}'
        async with system_client(hub) as hub_client, running_server(server_kind, config=spoke) as server:

            async def is_joined() -> int:
                leafs = (await hub_client.request("$SYS.REQ.SERVER.PING.LEAFZ"))["data"]["leafs"]
                return leafs[0]["id"] if leafs else 0

            await eventually(is_joined, within_s=15)
            # nats-server sends the count and the disconnect in either order, so each has its own reader.
            async with system_client(server) as system, system_client(server) as counts:
                await system.subscribe("$SYS.ACCOUNT.APP.>")
                await counts.subscribe("$SYS.ACCOUNT.APP.>")
                await hub_client.request("$SYS.REQ.SERVER.ID.KICK", b'{"cid":%d}' % await is_joined())
                conns_event = (await counts.next_message("CONNS")).json()
                assert (conns_event["leafnodes"], conns_event["total_conns"]) == (0, 0)
                gone = parse_disconnect(await system.next_message("DISCONNECT"))["client"]
                assert [key for key in gone if key != "rtt"] == [
                    "start",
                    "host",
                    "id",
                    "acc",
                    "stop",
                    "name_tag",
                    "kind",
                ]
                joined = parse_connect(await system.next_message(".CONNECT", within_s=15))
                assert list(joined) == ["start", "host", "id", "acc", "name_tag", "kind"]
                assert (joined["acc"], joined["kind"]) == ("APP", "Leafnode")
                await system.expect_no_reply("$SYS.REQ.ACCOUNT.APP.CONNS")


async def test_leafnode_auth_failure_emits_one_event(server: Server) -> None:
    async with quiesced_system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.>", "$SYS.SERVER.>")
        async with leaf_peer(server) as leaf:
            await leaf.send_connect(name="leafy", user="no", **{"pass": "no"}, server_id="X")
            message = await system.next_message("AUTH.ERR")
        client_info = parse_disconnect(message)["client"]
        assert list(client_info) == ["start", "host", "id", "acc", "user", "name", "ver", "stop", "kind"]
        assert (client_info["acc"], client_info["user"]) == ("N/A", "no")
        await system.expect_no_message("DISCONNECT")


async def test_statsz_is_published_after_startup(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=CONFIG) as server, system_client(server) as system:
        await system.subscribe("$SYS.SERVER.*.STATSZ")
        messages = [await system.next_message(within_s=9) for _ in range(3)]
        for message in messages:
            assert message.subject == f"$SYS.SERVER.{system.server_id}.STATSZ"
            body = message.json()
            assert list(body) == ["server", "statsz"]
            assert (list(body["server"]), list(body["statsz"])) == (SERVER, STATSZ)
            assert body["statsz"]["active_servers"] == 1


async def test_ping_without_reply_broadcasts_statsz(server: Server) -> None:
    async with quiesced_system_client(server) as system:
        await system.subscribe("$SYS.SERVER.*.STATSZ")
        for _ in range(2):
            await system.client.send(b"PUB $SYS.REQ.SERVER.PING 0\r\n\r\n")
            assert list((await system.next_message(within_s=12)).json()) == ["server", "statsz"]


@pytest.mark.parametrize(("signum", "suffix"), [(signal.SIGTERM, "SHUTDOWN"), (signal.SIGUSR2, "LAMEDUCK")])
async def test_shutdown_and_lame_duck_events(server_kind: ServerKind, signum: signal.Signals, suffix: str) -> None:
    lame_duck_config = 'lame_duck_duration: "30s"\nlame_duck_grace_period: "1s"\n'
    async with running_server(server_kind, config=CONFIG + lame_duck_config) as server, system_client(server) as system:
        await system.subscribe("$SYS.SERVER.*.SHUTDOWN", "$SYS.SERVER.*.LAMEDUCK")
        server.signal(signum)
        message = await system.next_message()
        assert message.subject == f"$SYS.SERVER.{system.server_id}.{suffix}"
        assert list(message.json()) == SERVER
        await system.client.expect_closed(within_s=10)


async def test_events_are_hidden_from_other_accounts(server: Server) -> None:
    async with raw_client(server) as client, raw_client(server) as other:
        await client.connect(user="app", **{"pass": "app"})
        await client.subscribe("$SYS.>")
        await other.connect(user="app", **{"pass": "app"})
        await client.ping_pong()
