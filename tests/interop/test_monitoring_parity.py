"""Compare HTTP monitoring and system request responses with nats-server's, given identical clients."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually
from tests.kit.json_shape import differences
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient, open_connection, raw_client
from tests.kit.servers import Server, ServerKind, running_server

CONFIG = """
server_name: same
server_tags: ["az:1", "disk:ssd"]
server_metadata: { rack: r1 }
max_subscriptions: 1000
accounts {
  APP {
    users: [ { user: app, password: app } ]
    mappings: { from: to, "w": [ { destination: w1, weight: 30 }, { destination: w2, weight: 70 } ] }
  }
  OTH { users: [ { user: oth, password: oth }, { nkey: UCNGL4W5QX66CFX6A6DCBVDH5VOHMI7B2UZZU7TXAUQQSI2JPHULCKBR } ] }
  SYS { users: [ { user: sys, password: sys } ] }
}
system_account: SYS
no_auth_user: app
"""

# Fields specific to a Go build.
GO_ONLY_FIELDS = ("go", "git_commit?")

# A server lists its subscriptions in arbitrary order.
UNORDERED = ("subscriptions_list[].qgroup?", "subscriptions_list[].max?")

# Sort keys on which these clients tie or differ randomly. Unit tests cover the sort order.
UNSTABLE_SORT_KEYS = ("pending", "msgs_to", "msgs_from", "bytes_to", "bytes_from", "last", "idle", "rtt")

PAGES = (
    "/varz",
    "/connz",
    "/connz?subs=1",
    "/connz?subs=detail",
    "/connz?auth=1",
    "/connz?auth=true&subs=DETAIL&acc=APP",
    "/connz?state=closed",
    "/connz?state=closed&subs=1&auth=1&sort=cid",
    "/connz?state=all&auth=1",
    "/connz?state=ANY&sort=start",
    "/connz?cid=1",
    "/connz?user=oth",
    "/connz?user=bad&state=closed&auth=1",
    "/connz?acc=nobody",
    "/connz?acc=nobody&limit=5&offset=2",
    "/connz?offset=1&limit=1",
    "/connz?offset=100",
    "/connz?limit=-1&offset=-7",
    "/connz?limit=0",
    "/connz?mqtt_client=nobody",
    *(
        f"/connz?sort={key}"
        for key in (
            "cid",
            "start",
            "subs",
            "pending",
            "msgs_to",
            "msgs_from",
            "bytes_to",
            "bytes_from",
            "last",
            "idle",
            "uptime",
            "rtt",
        )
    ),
    "/connz?sort=stop&state=closed",
    "/connz?sort=reason&state=closed",
    "/subsz",
    "/subscriptionsz",
    "/subsz?subs=1",
    "/subsz?subs=1&offset=2&limit=3",
    "/subsz?acc=APP",
    "/subsz?acc=APP&subs=1",
    "/subsz?acc=nobody",
    "/subsz?test=foo.1",
    "/subsz?test=foo.1&subs=1",
    "/accountz",
    "/accountz?acc=APP",
    "/accountz?acc=SYS",
    "/accstatz",
    "/accstatz?unused=1",
    "/routez",
    "/routez?subs=detail",
    "/gatewayz",
    "/gatewayz?accs=1",
    "/leafz",
    "/leafz?subs=1",
    "/jsz",
    "/jsz?accounts=1&streams=true&consumers=T&config=1&raft=1",
    "/healthz",
    "/healthz?details=1",
    "/healthz?js-enabled-only=1",
    "/healthz?js-enabled=1",
    "/healthz?js-server-only=true",
    "/healthz?js-meta-only=1",
    "/healthz?account=NOPE",
    "/healthz?stream=S",
    "/healthz?stream=S&details=1",
    "/healthz?account=A&consumer=C",
    "/healthz?consumer=C",
)

ERROR_PATHS = (
    "/connz?subs=foo",
    "/connz?auth=Yes",
    "/connz?auth=tRUE",
    "/connz?offset=a",
    "/connz?offset=1.5",
    "/connz?limit=99999999999999999999",
    "/connz?limit=%2B3x",
    "/connz?cid=-1",
    "/connz?cid=99999999999999999999",
    "/connz?cid=+1",
    "/connz?state=foo",
    "/connz?state=1",
    "/connz?sort=foo",
    "/connz?sort=CID",
    "/connz?sort=stop",
    "/connz?sort=reason",
    "/connz?sort=stop&state=all",
    "/connz?subs=x&auth=y",
    "/connz?offset=%22q%22%0a",
    "/subsz?test=foo.*",
    "/subsz?test=.",
    "/subsz?subs=detail",
    "/subsz?limit=x",
    "/accountz?acc=zzz",
    "/accstatz?unused=x",
    "/routez?subs=x",
    "/gatewayz?accs=x",
    "/leafz?subs=detail",
    "/jsz?streams=x",
    "/jsz?offset=x",
    "/healthz?js-enabled-only=foo",
    "/healthz?details=foo",
    "/ipqueuesz?all=x",
    "/nope",
    "/debug/pprof/",
    "/varz/",
    "/healthz/x",
    "/VARZ",
)


class ServerPair:
    """natsfleet and nats-server with identical clients."""

    def __init__(self, ours: Server, theirs: Server) -> None:
        self.ours, self.theirs = ours, theirs
        self.clients: dict[str, tuple[RawClient, RawClient]] = {}


@asynccontextmanager
async def server_pair(config: str = CONFIG) -> AsyncIterator[ServerPair]:
    """Run both servers and perform the same client activity on each."""
    async with AsyncExitStack() as stack:
        servers = []
        for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
            servers.append(await stack.enter_async_context(running_server(kind, config=config, monitoring=True)))
        both = ServerPair(*servers)
        for name, options in CLIENTS.items():
            connected = []
            for server in servers:
                client = await stack.enter_async_context(raw_client(server))
                connected.append(await client.connect(lang="raw", version="1.0", name=name, **options))
            both.clients[name] = (connected[0], connected[1])
        for index, server in enumerate(servers):
            await _generate_activity(server, {name: clients[index] for name, clients in both.clients.items()})
        yield both


CLIENTS: dict[str, dict[str, Any]] = {
    "busy": {"user": "app", "pass": "app", "headers": True},
    "quiet": {"user": "oth", "pass": "oth", "protocol": 1},
    "admin": {"user": "sys", "pass": "sys"},
    "leaver": {},
}


async def _generate_activity(server: Server, clients: dict[str, RawClient]) -> None:
    busy, leaver = clients["busy"], clients["leaver"]
    await busy.subscribe("foo.*", sid="1")
    await busy.subscribe("work", sid="2", queue="workers")
    await busy.subscribe("limited", sid="3")
    await busy.send(b"UNSUB 3 5\r\n")
    for _ in range(3):
        await busy.send(b"PUB foo.1 2\r\nhi\r\n")
        await busy.expect_message()
    await clients["quiet"].subscribe(">", sid="all")
    await leaver.subscribe("gone.1", sid="7")
    await leaver.aclose()
    async with raw_client(server) as rejected:
        await rejected.send_connect(user="bad", name="r", lang="raw", version="2")
        await rejected.expect_err_and_close("Authorization Violation")

    async def both_are_closed() -> bool:
        closed = (await get(server, "/connz?state=closed")).json()
        return bool(closed["total"] == 2)

    await eventually(both_are_closed)


async def _get_json(server: Server, path: str) -> Any:
    """Fetch a JSON response and sort its subscriptions, which nats-server lists in random order."""
    page = (await get(server, path)).json()
    for row in (page["connections"] or ()) if path.startswith("/connz") else ():
        row.get("subscriptions_list", []).sort()
        row.get("subscriptions_list_detail", []).sort(key=lambda detail: detail["sid"])
    return page


def _assert_no_mismatches(mismatches: list[str]) -> None:
    if mismatches:
        pytest.fail("\n".join(mismatches))


async def test_http_response_shapes_match() -> None:
    async with server_pair() as both:
        mismatches = []
        for path in PAGES:
            ours, theirs = await get(both.ours, path), await get(both.theirs, path)
            if ours.status != theirs.status:
                mismatches.append(f"{path}: expected status {theirs.status}, got {ours.status}: {ours.text}")
                continue
            for header in ("content-type", "access-control-allow-origin"):
                if ours.headers.get(header) != theirs.headers.get(header):
                    mismatches.append(f"{path}: {header} {ours.headers.get(header)} for {theirs.headers.get(header)}")
            pages = await _get_json(both.ours, path), await _get_json(both.theirs, path)
            ignore = (*GO_ONLY_FIELDS, *UNORDERED, "http_req_stats")
            mismatches += [f"{path}: {text}" for text in differences(*pages, ignore=ignore)]
        _assert_no_mismatches(mismatches)


async def test_http_error_responses_match() -> None:
    async with server_pair() as both:
        mismatches = []
        for path in ERROR_PATHS:
            ours, theirs = await get(both.ours, path), await get(both.theirs, path)
            for attribute in ("status", "text"):
                if getattr(ours, attribute) != getattr(theirs, attribute):
                    mismatches.append(
                        f"{path}: expected {attribute} {getattr(theirs, attribute)!r}, got {getattr(ours, attribute)!r}"
                    )
            types = [page.headers.get("content-type") for page in (ours, theirs)]
            if types[0] != types[1]:
                mismatches.append(f"{path}: expected content type {types[1]}, got {types[0]}")
        _assert_no_mismatches(mismatches)


async def test_connz_order_and_counters_match() -> None:
    compared_fields = (
        "name",
        "lang",
        "version",
        "in_msgs",
        "in_bytes",
        "out_msgs",
        "out_bytes",
        "subscriptions",
        "authorized_user",
        "account",
        "name_tag",
        "reason",
        "subscriptions_list",
    )
    async with server_pair() as both:
        mismatches = []
        for path in PAGES:
            if not path.startswith("/connz"):
                continue
            ours, theirs = await _get_json(both.ours, path), await _get_json(both.theirs, path)
            if re.search(r"[?&](user|cid|mqtt_client|filter_subject)=", path):
                theirs["total"] = theirs["num_connections"]  # nats-server applies these to the total from 2.15.3 on.
            for name in ("num_connections", "total", "offset", "limit"):
                if ours[name] != theirs[name]:
                    mismatches.append(f"{path}: {name} expected {theirs[name]}, got {ours[name]}")
            rows = [
                [{key: row.get(key) for key in compared_fields} for row in page["connections"] or ()]
                for page in (ours, theirs)
            ]
            if any(f"sort={key}" in path for key in UNSTABLE_SORT_KEYS):
                rows = [sorted(server_rows, key=lambda row: row["name"]) for server_rows in rows]
            if rows[0] != rows[1]:
                mismatches.append(f"{path}: expected {json.dumps(rows[1])}\n   got {json.dumps(rows[0])}")
        _assert_no_mismatches(mismatches)


REQUESTS = (
    ("$SYS.REQ.SERVER.PING", b""),
    ("$SYS.REQ.SERVER.PING.STATSZ", b""),
    ("$SYS.REQ.SERVER.PING.STATSZ", b"{"),
    ("$SYS.REQ.SERVER.PING.IDZ", b""),
    ("$SYS.REQ.SERVER.PING.IDZ", b'{"server_name":"other"}'),
    ("$SYS.REQ.SERVER.PING.VARZ", b""),
    ("$SYS.REQ.SERVER.PING.VARZ", b"{"),
    ("$SYS.REQ.SERVER.PING.VARZ", b"null"),
    ("$SYS.REQ.SERVER.PING.VARZ", b'{"unknown":1}'),
    ("$SYS.REQ.SERVER.PING.VARZ", b'{"server_name":"am","host":"127.0","tags":["AZ:1","disk:SSD"]}'),
    ("$SYS.REQ.SERVER.PING.VARZ", b'{"server_name":"same","exact_match":true}'),
    ("$SYS.REQ.SERVER.PING.VARZ", b'{"server_name":7}'),
    ("$SYS.REQ.SERVER.PING.VARZ", b'{"tags":"az:1"}'),
    ("$SYS.REQ.SERVER.ID.VARZ", b""),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"auth":true,"state":2}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"subscriptions":true,"sort":"cid"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"subscriptions_detail":true,"subscriptions":true,"acc":"OTH"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"filter_subject":"foo.1","acc":"APP"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"filter_subject":"foo.>","acc":"APP"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"filter_subject":"none","acc":"APP"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"filter_subject":"foo.1"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"sort":"zz"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"sort":"stop"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"state":7}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"state":"open"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"limit":"a"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"limit":1.5}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"cid":-1}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b"[]"),
    ("$SYS.REQ.SERVER.PING.CONNZ", b"7"),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'"text"'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b"xyz"),
    ("$SYS.REQ.SERVER.PING.CONNZ", b" "),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"a" 1}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"a":1 "b":2}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"a":}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b"{} x"),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"a":'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b"{'a':1}"),
    ("$SYS.REQ.SERVER.PING.SUBSZ", b""),
    ("$SYS.REQ.SERVER.PING.SUBSZ", b'{"test":"a.*"}'),
    ("$SYS.REQ.SERVER.PING.SUBSZ", b'{"account":"OTH","subscriptions":true,"test":"a.b"}'),
    ("$SYS.REQ.SERVER.PING.HEALTHZ", b""),
    ("$SYS.REQ.SERVER.PING.HEALTHZ", b'{"stream":"S"}'),
    ("$SYS.REQ.SERVER.PING.HEALTHZ", b'{"stream":"S","details":true}'),
    ("$SYS.REQ.SERVER.PING.ACCOUNTZ", b""),
    ("$SYS.REQ.SERVER.PING.ACCOUNTZ", b'{"account":"APP"}'),
    ("$SYS.REQ.SERVER.PING.ACCOUNTZ", b'{"account":"zz"}'),
    ("$SYS.REQ.SERVER.PING.ROUTEZ", b""),
    ("$SYS.REQ.SERVER.PING.GATEWAYZ", b""),
    ("$SYS.REQ.SERVER.PING.LEAFZ", b""),
    ("$SYS.REQ.SERVER.PING.JSZ", b""),
    ("$SYS.REQ.SERVER.PING.ACCSTATZ", b""),
    ("$SYS.REQ.SERVER.PING.NOPE", b""),
    ("$SYS.REQ.SERVER.PING.RELOAD", b""),
    ("$SYS.REQ.SERVER.PING.PROFILEZ", b""),
    ("$SYS.REQ.SERVER.PING.PROFILEZ", b'{"name":"zz"}'),
    ("$SYS.REQ.SERVER.PING.PROFILEZ", b'{"name":"cpu"}'),
    ("$SYS.REQ.SERVER.PING.PROFILEZ", b'{"name":"cpu","duration":15000000001}'),
    ("$SYS.REQ.SERVER.PING.PROFILEZ", b'{"duration":"x"}'),
    ("$SYS.REQ.SERVER.PING.PROFILEZ", b'{"debug":"x"}'),
    ("$SYS.REQ.SERVER.PING.RAFTZ", b""),
    ("$SYS.REQ.SERVER.PING.RAFTZ", b'{"account":"zz"}'),
    ("$SYS.REQ.SERVER.PING.RAFTZ", b'{"group":3}'),
    ("$SYS.REQ.SERVER.PING.IPQUEUESZ", b'{"filter":"none"}'),
    ("$SYS.REQ.SERVER.PING.IPQUEUESZ", b'{"filter":3}'),
    ("$SYS.REQ.SERVER.PING.IPQUEUESZ", b'{"all":3}'),
    ("$SYS.REQ.SERVER.PING.EXPVARZ", b"{"),
    *(
        ("$SYS.REQ.SERVER.PING.JSZ", b'{"%b":[]}' % name)
        for name in (
            b"account",
            b"accounts",
            b"streams",
            b"consumer",
            b"direct_consumer",
            b"config",
            b"leader_only",
            b"stream_leader_only",
            b"offset",
            b"limit",
            b"raft",
        )
    ),
    ("$SYS.REQ.SERVER.ID.RELOAD", b"{"),
    ("$SYS.REQ.SERVER.ID.RELOAD", b""),
    ("$SYS.REQ.SERVER.ID.KICK", b'{"cid":99999}'),
    ("$SYS.REQ.SERVER.ID.LDM", b'{"cid":99999}'),
    ("$SYS.REQ.ACCOUNT.APP.JSZ", b""),
    ("$SYS.REQ.ACCOUNT.zz.JSZ", b'{"offset":"x"}'),
    ("$SYS.REQ.ACCOUNT.PING.INFO", b""),
    ("$SYS.REQ.ACCOUNT.PING.SUBSZ", b""),
    ("$SYS.REQ.ACCOUNT.PING.LEAFZ", b""),
    ("$SYS.REQ.ACCOUNT.PING.JSZ", b""),
    ("$SYS.REQ.ACCOUNT.SYS.CONNZ", b'{"state":2}'),
    ("$SYS.REQ.ACCOUNT.SYS.INFO", b""),
    ("$SYS.REQ.ACCOUNT.SYS.LEAFZ", b'{"subscriptions":"x"}'),
    ("$SYS.REQ.USER.INFO", b""),
    ("$SYS.REQ.ACCOUNT.PING.STATZ", b""),
    ("$SYS.REQ.ACCOUNT.PING.STATZ", b'{"include_unused":true}'),
    ("$SYS.REQ.ACCOUNT.PING.STATZ", b'{"accounts":["OTH"]}'),
    ("$SYS.REQ.ACCOUNT.APP.STATZ", b""),
    ("$SYS.REQ.ACCOUNT.APP.INFO", b""),
    ("$SYS.REQ.ACCOUNT.zz.INFO", b""),
    ("$SYS.REQ.ACCOUNT.APP.CONNZ", b'{"auth":true}'),
    ("$SYS.REQ.ACCOUNT.PING.CONNZ", b""),
    ("$SYS.REQ.ACCOUNT.APP.SUBSZ", b""),
    ("$SYS.REQ.ACCOUNT.APP.LEAFZ", b""),
    ("$SYS.REQ.ACCOUNT.APP.CONNS", b""),
)


async def _request(client: RawClient, subject: str, body: bytes, *, reply: str) -> Any:
    """Send a request and return the response as JSON, or its status line if it has no body."""
    await client.send(f"PUB {subject} {reply} {len(body)}\r\n".encode() + body + b"\r\n")
    message = await client.expect_message()
    assert message.subject == reply
    return message.json() if message.payload else message.header.split(b"\r\n")[0].decode()


async def test_system_request_shapes_and_errors_match() -> None:
    ignore = (
        *(
            f"{prefix}.{path}"
            for prefix in ("data", "statsz")
            for path in (*GO_ONLY_FIELDS, *UNORDERED, "http_req_stats")
        ),
        "data.subscriptions_list",
    )
    async with server_pair() as both, AsyncExitStack() as stack:
        mismatches = []
        requesters = []
        for server in (both.ours, both.theirs):
            client = await stack.enter_async_context(raw_client(server))
            await client.connect(
                user="sys", **{"pass": "sys"}, headers=True, no_responders=True, name="asker", lang="raw", version="1.0"
            )
            await client.subscribe("_INBOX.>", sid="9")
            requesters.append(client)
        for index, (subject, body) in enumerate(REQUESTS):
            responses = []
            for client in requesters:
                identity = await _request(client, "$SYS.REQ.SERVER.PING.IDZ", b"", reply=f"_INBOX.id.{index}")
                target = subject.replace("ID.", f"{identity['id']}.") if ".ID." in subject else subject
                responses.append(await _request(client, target, body, reply=f"_INBOX.{index}"))
            ours, theirs = responses
            mismatches += [f"{subject} {body!r}: {text}" for text in differences(ours, theirs, ignore=ignore)]
            if isinstance(theirs, dict) and isinstance(ours, dict) and ours.get("error") != theirs.get("error"):
                mismatches.append(f"{subject} {body!r}: expected {theirs.get('error')}, got {ours.get('error')}")
        _assert_no_mismatches(mismatches)


async def test_request_with_non_matching_filter_is_ignored() -> None:
    async with server_pair() as both:
        for server in (both.ours, both.theirs):
            async with raw_client(server) as client:
                await client.connect(user="sys", **{"pass": "sys"}, headers=True, no_responders=True)
                await client.subscribe("_INBOX.>", sid="9")
                for index, body in enumerate(
                    (
                        b'{"server_name":"other"}',
                        b'{"host":"127","exact_match":true}',
                        b'{"tags":["az:1","none"]}',
                        b'{"cluster":"C"}',
                        b'{"domain":"D"}',
                    )
                ):
                    line = f"PUB $SYS.REQ.SERVER.PING.VARZ _INBOX.v{index} {len(body)}\r\n"
                    await client.send(line.encode() + body + b"\r\n")
                # Responses arrive in order, so the next one must belong to this final request.
                await _request(client, "$SYS.REQ.SERVER.PING.IDZ", b"", reply="_INBOX.last")


@pytest.mark.parametrize("first", [False, True], ids=["info_first", "tls_first"])
async def test_tls_connection_details_match(authority: CertificateAuthority, first: bool) -> None:
    server_cert = authority.issue_server()
    client_cert = authority.issue("shown", subject=(("CN", "cli"), ("O", "Org")))
    config = f"""
      tls {{
        cert_file: "{server_cert.cert_file}", key_file: "{server_cert.key_file}"
        ca_file: "{authority.ca_file}", verify: true
        handshake_first: {str(first).lower()}, timeout: 3
      }}
    """
    async with AsyncExitStack() as stack:
        pages = []
        for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
            server = await stack.enter_async_context(running_server(kind, config=config, monitoring=True))
            client = await stack.enter_async_context(
                raw_client(server, tls=authority.client_context(client_cert), tls_first=first)
            )
            await client.connect(name="secure", lang="raw", version="1")
            stream = await open_connection(server)
            await stream.send_all(b"CONNECT {}\r\nPING\r\n" if first else b"\x16\x03\x01\x00\x05hello")
            await stream.aclose()

            async def is_listed_as_closed(server: Server = server) -> bool:
                return bool((await _get_json(server, "/connz?state=closed"))["total"] == 1)

            await eventually(is_listed_as_closed)
            pages.append(
                [await _get_json(server, path) for path in ("/varz", "/connz?auth=1", "/connz?state=closed&auth=1")]
            )
        ours, theirs = pages
        mismatches = [
            text
            for one, other in zip(ours, theirs, strict=True)
            for text in differences(one, other, ignore=GO_ONLY_FIELDS)
        ]
        for field_name in ("total_connections", "connections", "tls_cert_not_after", "tls_timeout", "auth_timeout"):
            if ours[0][field_name] != theirs[0][field_name]:
                mismatches.append(f"/varz: {field_name} expected {theirs[0][field_name]}, got {ours[0][field_name]}")
        for field_name in ("tls_version", "tls_peer_certs", "tls_first"):
            row, other = ours[1]["connections"][0], theirs[1]["connections"][0]
            if row.get(field_name) != other.get(field_name):
                mismatches.append(f"/connz: {field_name} expected {other.get(field_name)}, got {row.get(field_name)}")
        if ours[2]["connections"][0]["reason"] != theirs[2]["connections"][0]["reason"]:
            mismatches.append(f"closed: expected {theirs[2]['connections']}, got {ours[2]['connections']}")
        _assert_no_mismatches(mismatches)


USERS = """
accounts {
  APP {
    users: [
      { user: all, password: p }
      { user: some, password: p, permissions: {
          publish: { allow: ["$SYS.REQ.>", "a"], deny: "b" }, subscribe: ">", allow_responses: { max: 3, expires: "1m" } } }
      { user: quiet, password: p, permissions: { publish: "$SYS.REQ.>", subscribe: { deny: ["x", "y z"] } } }
      { user: reader, password: p, permissions: { subscribe: { deny: "x" } } }
    ]
  }
  SYS { users: [ { user: sys, password: p } ] }
}
system_account: SYS
"""
ACCOUNT_REQUESTS = (
    ("$SYS.REQ.USER.INFO", b""),
    ("$SYS.REQ.USER.INFO", b'{"server_name":"other"}'),
    ("$SYS.REQ.USER.INFO", b"{"),
    ("$SYS.REQ.ACCOUNT.PING.CONNZ", b'{"auth":true}'),
    ("$SYS.REQ.ACCOUNT.PING.CONNZ", b'{"acc":"SYS","sort":"zz"}'),
    ("$SYS.REQ.SERVER.PING.CONNZ", b'{"acc":"SYS"}'),
    ("$SYS.REQ.ACCOUNT.PING.STATZ", b""),
    ("$SYS.REQ.SERVER.PING.VARZ", b""),
    ("$SYS.REQ.ACCOUNT.SYS.CONNZ", b""),
)


def _users(page: Any) -> list[str | None]:
    """Return the users of the connections in a response, if it lists any."""
    connections = (page.get("data") or {}).get("connections")
    return [row.get("authorized_user") for row in connections] if isinstance(connections, list) else []


@pytest.mark.parametrize(
    ("config", "logins"),
    [
        (USERS, [{"user": name, "pass": "p"} for name in ("all", "some", "quiet", "reader", "sys")]),
        ("authorization { token: secret }", [{"auth_token": "secret"}]),
        ("", [{}, {"user": "u", "pass": "p"}, {"auth_token": "t"}]),
        ("no_system_account: true", [{}]),
    ],
    ids=["users", "token", "open", "no_system_account"],
)
async def test_accounts_can_only_query_themselves(config: str, logins: list[dict[str, str]]) -> None:
    async with AsyncExitStack() as stack:
        results: list[list[Any]] = []
        for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
            server = await stack.enter_async_context(running_server(kind, config=config))
            results.append([])
            for login in logins:
                async with raw_client(server) as client:
                    await client.connect(**login, headers=True, no_responders=True, name="me", lang="raw")
                    await client.subscribe("_INBOX.>", sid="1")
                    for index, (subject, body) in enumerate(ACCOUNT_REQUESTS):
                        results[-1].append(await _request(client, subject, body, reply=f"_INBOX.{index}"))
        ignore = tuple(f"data.{path}" for path in (*GO_ONLY_FIELDS, "http_req_stats"))
        mismatches = []
        requests = [(login, *request) for login in logins for request in ACCOUNT_REQUESTS]
        for sent, ours, theirs in zip(requests, *results, strict=True):
            mismatches += [f"{sent}: {text}" for text in differences(ours, theirs, ignore=ignore)]
            if isinstance(ours, dict) and isinstance(theirs, dict):
                if ours.get("error") != theirs.get("error"):
                    mismatches.append(f"{sent}: expected {theirs.get('error')}, got {ours.get('error')}")
                if "USER.INFO" in sent[1] and _sort_lists(ours.get("data")) != _sort_lists(theirs.get("data")):
                    mismatches.append(f"{sent}: expected {theirs.get('data')}, got {ours.get('data')}")
                rows = [_users(page) for page in (ours, theirs)]
                if rows[0] != rows[1]:
                    mismatches.append(f"{sent}: expected the users {rows[1]}, got {rows[0]}")
        _assert_no_mismatches(mismatches)


def _sort_lists(value: Any) -> Any:
    """Sort every list recursively, since nats-server lists permissions in map order."""
    match value:
        case dict():
            return {name: _sort_lists(child) for name, child in value.items()}
        case list():
            return sorted((_sort_lists(entry) for entry in value), key=repr)
        case _:
            return value


COMMANDS = (
    ("KICK", '{"cid":99999}'),
    ("KICK", '{"id":1}'),
    ("KICK", '{"cid":CID}'),
    ("LDM", '{"cid":99999}'),
    ("LDM", '{"cid":OLD}'),
)


async def test_kick_and_ldm_requests_match() -> None:
    async with AsyncExitStack() as stack:
        results = []
        for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
            server = await stack.enter_async_context(running_server(kind, config=USERS, monitoring=True))
            requester = await stack.enter_async_context(raw_client(server))
            await requester.connect(user="sys", **{"pass": "p"}, headers=True)
            await requester.subscribe("_INBOX.>", sid="1")
            identity = await _request(requester, "$SYS.REQ.SERVER.PING.IDZ", b"", reply="_INBOX.id")
            victim, mover, old = [await stack.enter_async_context(raw_client(server)) for _ in range(3)]
            await victim.connect(user="all", **{"pass": "p"})
            await mover.connect(user="all", **{"pass": "p"}, protocol=1)
            await old.connect(user="all", **{"pass": "p"}, protocol=0)
            cids = {"CID": victim.info["client_id"], "OLD": old.info["client_id"]}
            responses = []
            for index, (command, body) in enumerate((*COMMANDS, ("LDM", f'{{"cid":{mover.info["client_id"]}}}'))):
                for name, cid in cids.items():
                    body = body.replace(name, str(cid))
                subject = f"$SYS.REQ.SERVER.{identity['id']}.{command}"
                response = await _request(requester, subject, body.encode(), reply=f"_INBOX.{index}")
                responses.append({key: value for key, value in response.items() if key != "server"})
            await victim.expect_closed()
            assert (await mover.expect_info())["ldm"] is True
            results.append(
                (responses, [row["reason"] for row in (await _get_json(server, "/connz?state=closed"))["connections"]])
            )
        assert results[0] == results[1]
