"""System account requests: endpoints, filters, response envelopes and admin commands."""

from __future__ import annotations

import gzip
from base64 import b64decode
from typing import Any

import pytest

from tests.kit.eventually import eventually
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import system_client

CONFIG = """
server_name: asked
server_tags: ["az:1", "disk:ssd"]
accounts {
  APP { users: [
    { user: app, password: app }
    { user: mute, password: mute, permissions { publish: "x" } }
  ] }
  OTH { users: [ { user: oth, password: oth } ] }
  SYS { users: [ { user: sys, password: sys } ] }
}
system_account: SYS
"""
PING = "$SYS.REQ.SERVER.PING"
SERVER = ["name", "host", "id", "ver", "tags", "feature_flags", "jetstream", "flags", "seq", "time"]
ENDPOINTS = (
    "VARZ",
    "SUBSZ",
    "CONNZ",
    "ROUTEZ",
    "GATEWAYZ",
    "LEAFZ",
    "ACCOUNTZ",
    "JSZ",
    "HEALTHZ",
    "PROFILEZ",
    "EXPVARZ",
    "IPQUEUESZ",
    "RAFTZ",
)
FIRST_KEYS = {
    "VARZ": "server_id",
    "SUBSZ": "server_id",
    "CONNZ": "server_id",
    "ROUTEZ": "server_id",
    "GATEWAYZ": "server_id",
    "LEAFZ": "server_id",
    "ACCOUNTZ": "server_id",
    "JSZ": "memory",
    "HEALTHZ": "status",
    "PROFILEZ": "profile",
    "EXPVARZ": "memstats",
}
NO_RESPONDERS = "NATS/1.0 503"


@pytest.fixture
def server(shared_server: Any) -> Server:
    instance: Server = shared_server(CONFIG)
    return instance


@pytest.mark.parametrize("subject", [PING, f"{PING}.STATSZ", "$SYS.REQ.SERVER.ID.STATSZ"])
async def test_statsz_envelope(server: Server, subject: str) -> None:
    async with system_client(server) as system:
        response = await system.request(subject)
        assert list(response) == ["server", "statsz"]
        assert list(response["server"]) == SERVER and response["server"]["id"] == system.server_id


@pytest.mark.parametrize("subject", [f"{PING}.IDZ", "$SYS.REQ.SERVER.ID.IDZ"])
async def test_idz_has_no_envelope(server: Server, subject: str) -> None:
    async with system_client(server) as system:
        expected = {"name": "asked", "host": "127.0.0.1", "id": system.server_id}
        assert await system.request(subject, b'{"server_name":"another"}') == expected


@pytest.mark.parametrize("target", ["PING", "ID"])
@pytest.mark.parametrize("name", ENDPOINTS)
async def test_endpoints_use_standard_envelope(server: Server, name: str, target: str) -> None:
    async with system_client(server) as system:
        response = await system.request(f"$SYS.REQ.SERVER.{target}.{name}")
        assert list(response) == ["server", "data"] and list(response["server"]) == SERVER
        assert next(iter(response["data"]), "") == FIRST_KEYS.get(name, next(iter(response["data"]), ""))


async def test_server_seq_increases(server: Server) -> None:
    async with system_client(server) as system:
        one, other = await system.request(PING), await system.request(f"{PING}.VARZ")
        assert other["server"]["seq"] > one["server"]["seq"]


@pytest.mark.parametrize("name", [*ENDPOINTS, "STATSZ"])
async def test_invalid_json_returns_400(server: Server, name: str) -> None:
    async with system_client(server) as system:
        response = await system.request(f"{PING}.{name}", b"{")
        assert list(response) == ["server", "error"]
        assert response["error"] == {"code": 400, "description": "unexpected end of JSON input"}


MATCHING_FILTERS = (
    b"{}",
    b"null",
    b'{"server_name":"ask"}',
    b'{"server_name":"asked","exact_match":true}',
    b'{"host":"127.0"}',
    b'{"tags":["AZ:1"]}',
    b'{"tags":["disk:ssd","az:1"]}',
)
NON_MATCHING_FILTERS = (
    b'{"server_name":"other"}',
    b'{"server_name":"ask","exact_match":true}',
    b'{"host":"127","exact_match":true}',
    b'{"tags":["az:1","none"]}',
    b'{"cluster":"C"}',
    b'{"domain":"D"}',
)


@pytest.mark.parametrize("name", ["STATSZ", "VARZ", "CONNZ", "HEALTHZ", "PROFILEZ"])
async def test_server_filters(server: Server, name: str) -> None:
    async with system_client(server) as system:
        for body in MATCHING_FILTERS:
            assert "server" in await system.request(f"{PING}.{name}", body), body
        for body in NON_MATCHING_FILTERS:
            await system.send(f"{PING}.{name}", body)
        # Responses are ordered, so getting IDZ next proves that the filtered requests were ignored.
        assert list(await system.request(f"{PING}.IDZ")) == ["name", "host", "id"]


@pytest.mark.parametrize(
    "subject",
    [
        f"{PING}.STATZ",
        f"{PING}.SUBZ",
        f"{PING}.ACCSTATZ",
        f"{PING}.RELOAD",
        f"{PING}.KICK",
        f"{PING}.LDM",
        "$SYS.REQ.SERVER.NOBODY.VARZ",
        "$SYS.REQ.ACCOUNT.APP.VARZ",
    ],
)
async def test_unknown_endpoint_has_no_responders(server: Server, subject: str) -> None:
    async with system_client(server) as system:
        assert await system.request(subject) == NO_RESPONDERS


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"", "Profile name not specified"),
        (b'{"name":"zz"}', 'Profile "zz" not found'),
        (b'{"name":"cpu"}', "Duration 0s should be between 0s and 15s"),
        (b'{"name":"cpu","duration":16000000000}', "Duration 16s should be between 0s and 15s"),
    ],
)
async def test_profile_error_is_returned_in_data(server: Server, body: bytes, text: str) -> None:
    async with system_client(server) as system:
        response = await system.request(f"{PING}.PROFILEZ", body)
        assert response["data"] == {"profile": None, "error": text}


@pytest.mark.parametrize(
    "body", [b'{"name":"allocs"}', b'{"name":"goroutine"}', b'{"name":"cpu","duration":100000000}']
)
async def test_profile_is_gzipped(server: Server, body: bytes) -> None:
    async with system_client(server) as system:
        response = await system.request(f"{PING}.PROFILEZ", body)
        assert response["data"]["error"] == ""
        assert gzip.decompress(b64decode(response["data"]["profile"]))


@pytest.mark.parametrize(
    ("name", "body", "field", "json_type"),
    [
        ("PROFILEZ", b'{"duration":"x"}', "ProfilezEventOptions.duration of type time.Duration", "string"),
        ("RAFTZ", b'{"group":3}', "RaftzEventOptions.group of type string", "number"),
        ("IPQUEUESZ", b'{"all":3}', "IpqueueszEventOptions.all of type bool", "number"),
        ("JSZ", b'{"streams":"x"}', "JszEventOptions.streams of type bool", "string"),
        ("LEAFZ", b'{"account":1}', "LeafzEventOptions.account of type string", "number"),
    ],
)
async def test_type_error_reports_field(server: Server, name: str, body: bytes, field: str, json_type: str) -> None:
    async with system_client(server) as system:
        response = await system.request(f"{PING}.{name}", body)
        text = response["error"]["description"].replace(" 3 ", " ").replace(" 1 ", " ")
        assert text == f"json: cannot unmarshal {json_type} into Go struct field {field}"


# Accounts.


async def test_account_endpoints(server: Server) -> None:
    async with system_client(server) as system, raw_client(server) as client:
        await client.connect(user="app", **{"pass": "app"}, name="busy")
        await client.subscribe("app.>")
        prefix = "$SYS.REQ.ACCOUNT.APP."
        assert (await system.request(f"{prefix}INFO"))["data"]["account_name"] == "APP"
        [row] = (await system.request(f"{prefix}CONNZ"))["data"]["connections"]
        assert row["name"] == "busy"
        assert "app.>" in [
            sub["subject"] for sub in (await system.request(f"{prefix}SUBSZ"))["data"]["subscriptions_list"]
        ]
        assert (await system.request(f"{prefix}LEAFZ"))["data"]["leafs"] == []
        [stat] = (await system.request(f"{prefix}STATZ"))["data"]["account_statz"]
        assert (stat["acc"], stat["conns"], stat["leafnodes"]) == ("APP", 1, 0)
        event = await system.request(f"{prefix}CONNS")
        assert (event["type"], event["acc"]) == ("io.nats.server.advisory.v1.account_connections", "APP")
        error = (await system.request(f"{prefix}JSZ"))["error"]
        assert error == {"code": 500, "description": "jetstream not enabled"}


async def test_unknown_account_responses(server: Server) -> None:
    async with system_client(server) as system:
        response = await system.request("$SYS.REQ.ACCOUNT.NONE.INFO")
        assert list(response) == ["server", "data", "error"] and response["data"] is None
        assert response["error"] == {"code": 500, "description": "Account NONE does not exist"}
        page = (await system.request("$SYS.REQ.ACCOUNT.NONE.CONNZ"))["data"]
        assert (page["server_id"], page["connections"]) == ("", None)
        for name in ("CONNS", "STATZ"):
            await system.expect_no_reply(f"$SYS.REQ.ACCOUNT.NONE.{name}")


async def test_idle_account_requires_include_unused(server: Server) -> None:
    async with system_client(server) as system:
        await system.expect_no_reply("$SYS.REQ.ACCOUNT.OTH.STATZ")
        await system.expect_no_reply("$SYS.REQ.ACCOUNT.OTH.CONNS")
        [stat] = (await system.request("$SYS.REQ.ACCOUNT.OTH.STATZ", b'{"include_unused":true}'))["data"][
            "account_statz"
        ]
        assert stat["conns"] == 0


async def test_account_statz_ping(server: Server) -> None:
    async with system_client(server) as system, raw_client(server) as client:
        await client.connect(user="app", **{"pass": "app"})
        ping = "$SYS.REQ.ACCOUNT.PING.STATZ"
        names = {stat["acc"] for stat in (await system.request(ping))["data"]["account_statz"]}
        assert {"APP", "SYS"} <= names and "OTH" not in names
        unused = (await system.request(ping, b'{"include_unused":true}'))["data"]["account_statz"]
        assert {"APP", "SYS", "OTH", "$G"} <= {stat["acc"] for stat in unused}
        chosen = (await system.request(ping, b'{"accounts":["APP"]}'))["data"]["account_statz"]
        assert [stat["acc"] for stat in chosen] == ["APP"]


async def test_user_info_is_available_to_all_accounts(server: Server) -> None:
    async with raw_client(server) as client:
        await client.connect(user="app", **{"pass": "app"}, headers=True, no_responders=True)
        await client.subscribe("answer")
        await client.send(b"PUB $SYS.REQ.USER.INFO answer 0\r\n\r\n")
        response = (await client.expect_message()).json()
        assert response["data"] == {"user": "app", "account": "APP", "account_name": "APP"}
        for subject in (f"{PING}.VARZ", "$SYS.REQ.ACCOUNT.OTH.CONNZ", PING):
            await client.send(f"PUB {subject} answer 0\r\n\r\n".encode())
            assert (await client.expect_message()).header.startswith(NO_RESPONDERS.encode())


async def test_user_info_requires_publish_permission(server: Server) -> None:
    async with raw_client(server) as client:
        await client.connect(user="mute", **{"pass": "mute"})
        await client.send(b"PUB $SYS.REQ.USER.INFO answer 0\r\n\r\n")
        await client.expect_err('Permissions Violation for Publish to "$SYS.REQ.USER.INFO"')


@pytest.mark.parametrize("name", ["CONNZ", "STATZ"])
async def test_account_can_query_itself(server: Server, name: str) -> None:
    async with raw_client(server) as client:
        await client.connect(user="oth", **{"pass": "oth"}, name="self")
        await client.subscribe("answer")
        await client.send(f"PUB $SYS.REQ.ACCOUNT.PING.{name} answer 0\r\n\r\n".encode())
        data = (await client.expect_message()).json()["data"]
        rows = data["connections"] if name == "CONNZ" else data["account_statz"]
        assert [row.get("name") for row in rows] == ["self" if name == "CONNZ" else "OTH"]


# Admin commands.


async def test_kick_client(server: Server) -> None:
    async with system_client(server) as system, system_client(server) as subscriber, raw_client(server) as client:
        await client.connect(user="app", **{"pass": "app"})
        await subscriber.subscribe("$SYS.ACCOUNT.APP.DISCONNECT")
        await subscriber.client.ping_pong()
        cid = client.info["client_id"]
        response = await system.request("$SYS.REQ.SERVER.ID.KICK", b'{"cid":%d}' % cid)
        assert list(response) == ["server"]
        await client.expect_closed()
        body = (await subscriber.next_message()).json()
        assert (body["client"]["id"], body["reason"]) == (cid, "Kicked")


async def test_kick_leafnode(server_kind: ServerKind) -> None:
    config = CONFIG + 'leafnodes { listen: "127.0.0.1:-1" }'
    async with running_server(server_kind, config=config) as server, system_client(server) as system:
        async with leaf_peer(server) as leaf:
            await leaf.join("leafy", user="app", **{"pass": "app"}, server_id="X")
            [row] = (await system.request(f"{PING}.LEAFZ"))["data"]["leafs"]
            request = b'{"cid":%d}' % row["id"]
            error = (await system.request("$SYS.REQ.SERVER.ID.LDM", request))["error"]
            assert error["description"] == "no such client id"
            assert list(await system.request("$SYS.REQ.SERVER.ID.KICK", request)) == ["server"]
            assert [line for line in await leaf.read_until_closed() if line.startswith(b"-ERR")] == []
        assert (await system.request(f"{PING}.LEAFZ"))["data"]["leafs"] == []


async def test_generated_cluster_name_matches_info(server_kind: ServerKind) -> None:
    config = CONFIG + 'cluster { listen: "127.0.0.1:-1" }'
    async with running_server(server_kind, config=config) as server, system_client(server) as system:
        name = system.client.info["cluster"]
        response = await system.request(f"{PING}.VARZ")
        assert name and response["server"]["cluster"] == response["data"]["cluster"]["name"] == name


async def test_ldm_request_notifies_client(server: Server) -> None:
    async with system_client(server) as system, raw_client(server) as client, raw_client(server) as old:
        await client.connect(user="app", **{"pass": "app"}, protocol=1)
        await old.connect(user="app", **{"pass": "app"})
        response = await system.request("$SYS.REQ.SERVER.ID.LDM", b'{"cid":%d}' % client.info["client_id"])
        assert list(response) == ["server"]
        assert (await client.expect_info())["ldm"] is True
        response = await system.request("$SYS.REQ.SERVER.ID.LDM", b'{"cid":%d}' % old.info["client_id"])
        assert response["error"]["code"] == 500
        assert response["error"]["description"].startswith("client does not support Lame Duck Mode")


@pytest.mark.parametrize(("name", "text"), [("KICK", "no such client or leafnode id"), ("LDM", "no such client id")])
async def test_unknown_client_id_returns_error(server: Server, name: str, text: str) -> None:
    async with system_client(server) as system:
        response = await system.request(f"$SYS.REQ.SERVER.ID.{name}", b'{"cid":99999}')
        assert (list(response), response["error"]) == (["server", "error"], {"code": 500, "description": text})
        await system.expect_no_reply(f"$SYS.REQ.SERVER.ID.{name}", b"{")


async def test_reload_request(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=CONFIG) as server, system_client(server) as system:
        server.write_config(CONFIG.replace("user: oth, password: oth", "user: new, password: new"))
        response = await system.request("$SYS.REQ.SERVER.ID.RELOAD")
        assert list(response) == ["server"] and list(response["server"]) == SERVER
        async with raw_client(server) as client:
            await client.connect(user="new", **{"pass": "new"})
        await eventually(lambda: "Reloaded server configuration" in server.log_text(), what="the reload log line")


async def test_failed_reload_returns_error(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=CONFIG) as server, system_client(server) as system:
        server.write_config(CONFIG + "nonsense: 1\n")
        response = await system.request("$SYS.REQ.SERVER.ID.RELOAD")
        assert list(response) == ["server", "error"] and response["error"]["code"] == 500
        assert 'unknown field "nonsense"' in response["error"]["description"]
        assert "error" in await system.request("$SYS.REQ.SERVER.ID.RELOAD", b"{")
        await system.expect_no_reply("$SYS.REQ.SERVER.ID.RELOAD", b'{"server_name":"other"}')
