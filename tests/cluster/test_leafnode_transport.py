"""What lies below leaf node connections: TLS, S2, WebSocket, between servers of ours and with real ones."""

from __future__ import annotations

import signal
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import PAIRS, client_of, pair_name, until_heard
from tests.kit.crossing import messages_cross, payload
from tests.kit.eventually import eventually
from tests.kit.httpproxy import http_proxy
from tests.kit.leaftransports import Transport, hub_and_leaf, hub_config, hub_url, transports
from tests.kit.monitoring import get
from tests.kit.rawclient import RawClient
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
"""The hub, and who dials it."""

NAMES = (
    "tcp", "tls", "tls that the hub asks for", "tls with certificates of both", "tls at once",
    "tls at once where that is a choice", "tls after a moment", "ws", "ws compressed", "ws without masks", "wss",
    "wss compressed without masks",
)  # fmt: skip
ACCOUNTS = "accounts { A { users: [{user: a, password: p}] }, B { users: [{user: b, password: p}] } }\n"
DENYING = 'account: B\ndeny_imports: ["no.in.>"]\ndeny_exports: ["no.out.>"]'


async def compression(server: Server) -> set[str]:
    page = (await get(server, "/leafz")).json()
    return {row["compression"] for row in page["leafs"]}


@pairs
@pytest.mark.parametrize("name", NAMES)
async def test_messages_cross_both_ways(kinds: Kinds, name: str, authority: CertificateAuthority) -> None:
    async with (
        hub_and_leaf(kinds, transports(authority)[name]) as (hub, leaf),
        client_of(hub) as above,
        client_of(leaf) as below,
    ):
        await messages_cross(above, below)


async def test_hub_accepts_a_compressed_websocket_message_above_max_payload(authority: CertificateAuthority) -> None:
    """nats-server compresses all its pending output, protocol lines included, into one WebSocket message."""
    transport = replace(transports(authority)["ws compressed"], hub="compression: off")
    async with (
        hub_and_leaf((ServerKind.OURS, ServerKind.REAL), transport) as (hub, leaf),
        client_of(hub) as above,
        client_of(leaf) as below,
    ):
        await above.subscribe("large", sid="5")
        await until_heard(below, above, "ready")
        for _ in range(3):
            await below.publish("large", payload(1 << 20))
        for _ in range(3):
            assert (await above.expect_message()).payload == payload(1 << 20)


@pairs
@pytest.mark.parametrize("name", NAMES)
async def test_two_accounts_one_with_deny_rules(kinds: Kinds, name: str, authority: CertificateAuthority) -> None:
    remotes = [("a", "account: A"), ("b", DENYING)]
    transport = transports(authority)[name]
    async with hub_and_leaf(kinds, transport, remotes=remotes, more=ACCOUNTS) as servers, AsyncExitStack() as stack:
        a_above, a_below, b_above, b_below = [
            await stack.enter_async_context(client_of(server, user=user, **{"pass": "p"}))
            for user in "ab"
            for server in servers
        ]
        for above, below in ((a_above, a_below), (b_above, b_below)):
            await above.subscribe("no.out.>", sid="1")
            await above.subscribe("ok.>", sid="2")
            await below.subscribe("no.in.>", sid="3")
            await below.subscribe("ok.>", sid="4")
            await until_heard(above, below, "down")
            await until_heard(below, above, "up")
        for above, below in ((a_above, a_below), (b_above, b_below)):
            await above.send(b"PUB no.in.x 4\r\ndown\r\nPUB ok.x 4\r\ndown\r\n")
            await below.send(b"PUB no.out.x 2\r\nup\r\nPUB ok.x 2\r\nup\r\n")
        assert await heard(a_above) == {("no.out.x", b"up"), ("ok.x", b"up"), ("ok.x", b"down")}
        assert await heard(a_below) == {("no.in.x", b"down"), ("ok.x", b"down"), ("ok.x", b"up")}
        assert await heard(b_above) == {("ok.x", b"up"), ("ok.x", b"down")}
        assert await heard(b_below) == {("ok.x", b"down"), ("ok.x", b"up")}


async def heard(client: RawClient, *, within_s: float = 0.3) -> set[tuple[str, bytes]]:
    """All that comes until nothing does."""
    messages: set[tuple[str, bytes]] = set()
    while True:
        try:
            message = await client.expect_message(within_s=within_s)
        except AssertionError:
            return messages
        messages.add((message.subject, message.payload))


# A busy machine is not far away for that.
NEAR = '{ mode: s2_auto\n rtt_thresholds: ["5s", "6s"] }'
EFFORTS = ("s2_uncompressed", "s2_fast", "s2_better", "s2_best")
AGREED = {
    # What the hub and the leaf node are configured for, and what either ends up with.
    "nothing said": ("", "", EFFORTS, EFFORTS),
    "near": (NEAR, NEAR, "s2_uncompressed", "s2_uncompressed"),
    "hub fast": ("s2_fast", NEAR, "s2_fast", "s2_uncompressed"),
    "better and best": ("s2_better", "s2_best", "s2_better", "s2_best"),
    "accept and auto": ("accept", NEAR, "s2_fast", "s2_uncompressed"),
    "hub off": ("off", "s2_best", "off", "off"),
    "leaf off": ("s2_best", "off", "off", "off"),
    "both accept": ("accept", "accept", "off", "off"),
    "hub cannot": ("not_supported", "s2_best", "not supported", "not supported"),
    "leaf cannot": ("s2_best", "not_supported", "not supported", "not supported"),
}


def mode(text: str) -> str:
    return f"compression: {text}" if text else ""


@pairs
@pytest.mark.parametrize("agreed", sorted(AGREED))
@pytest.mark.parametrize("name", ["tcp", "tls", "ws"])
async def test_both_sides_agree_on_compression(
    kinds: Kinds, agreed: str, name: str, authority: CertificateAuthority
) -> None:
    """Checklist 125."""
    hub_mode, leaf_mode, hub_has, leaf_has = AGREED[agreed]
    transport = transports(authority)[name]
    async with (
        hub_and_leaf(kinds, transport, leafnodes=mode(hub_mode), remotes=[("", mode(leaf_mode))]) as (hub, leaf),
        client_of(hub) as above,
        client_of(leaf) as below,
    ):
        await messages_cross(above, below)

        for server, wanted in ((hub, hub_has), (leaf, leaf_has)):
            [mode_there] = await compression(server)
            assert mode_there in wanted if isinstance(wanted, tuple) else mode_there == wanted


@pairs
async def test_nothing_is_compressed_twice(kinds: Kinds, authority: CertificateAuthority) -> None:
    async with (
        hub_and_leaf(kinds, transports(authority)["ws compressed"]) as (hub, leaf),
        client_of(hub) as above,
        client_of(leaf) as below,
    ):
        await until_heard(above, below, "down")
        assert (await compression(hub), await compression(leaf)) == ({"off"}, {"off"})


@pairs
@pytest.mark.parametrize(
    ("name", "remote"),
    [
        ("tls", ""),
        ("tls with certificates of both", "tls that the hub asks for"),
        ("wss", ""),
    ],
    ids=["unknown authority", "no certificate of its own", "unknown authority over websocket"],
)
async def test_strangers_do_not_meet(kinds: Kinds, name: str, remote: str, authority: CertificateAuthority) -> None:
    known = transports(authority)
    given = known[name]
    own = known[remote].remote if remote else ""
    transport = Transport(scheme=given.scheme, hub=given.hub, websocket=given.websocket, remote=own)
    async with hub_and_leaf(kinds, transport) as (hub, leaf):

        def refused() -> bool:
            texts = hub.log_text() + leaf.log_text()
            return "TLS leafnode handshake error: " in texts or "TLS handshake error" in texts

        await eventually(refused, what="a refusal")
        assert (await compression(hub), await compression(leaf)) == (set(), set())


@pairs
async def test_a_certificate_says_who_a_leaf_node_is(kinds: Kinds, authority: CertificateAuthority) -> None:
    shown = authority.issue_server()
    own = authority.issue("b-leaf", subject=(("CN", "leaf"),), email=("b@example.org",))
    ca = f'ca_file: "{authority.ca_file}"'
    hub_tls = f'tls {{ cert_file: "{shown.cert_file}", key_file: "{shown.key_file}", {ca}, verify_and_map: true }}'
    transport = Transport(
        scheme="tls", hub=hub_tls, remote=f'tls {{ cert_file: "{own.cert_file}", key_file: "{own.key_file}", {ca} }}'
    )
    users = "[{user: 'b@example.org'}, {user: b, password: p}]"
    more = f"accounts {{ A {{ users: [{{user: a, password: p}}] }}, B {{ users: {users} }} }}"
    async with (
        hub_and_leaf(kinds, transport, remotes=[("", "account: A")], more=more) as (hub, leaf),
        client_of(hub, user="b", **{"pass": "p"}) as above,
        client_of(leaf, user="a", **{"pass": "p"}) as below,
    ):
        await until_heard(above, below, "down")
        await until_heard(below, above, "up")


@pairs
async def test_both_sides_show_what_lies_below(kinds: Kinds, authority: CertificateAuthority) -> None:
    transport = transports(authority)["tls with certificates of both"]
    more = "accounts { A { users: [{user: a, password: p}] } }"
    async with hub_and_leaf(kinds, transport, remotes=[("a", "account: A")], more=more) as (hub, leaf):
        who = {"user": "a", "pass": "p"}
        async with client_of(hub, **who) as above, client_of(leaf, **who) as below:
            await until_heard(above, below, "down")
        for server, name, subject in ((hub, "leaf", "CN=leaf"), (leaf, "", "CN=localhost")):
            rows = (await get(server, "/connz?auth=1&acc=A")).json()["connections"]
            [row] = [row for row in rows if row["kind"] == "Leafnode"]
            assert "type" not in row and row["account"] == "A" and row.get("name", "") == name
            assert row["tls_version"] == "1.3" and row["tls_cipher_suite"].startswith("TLS_")
            assert [shown["subject"] for shown in row["tls_peer_certs"]] == [subject]
            assert row.get("authorized_user", "") == ("a" if server is hub else "")
        shown = (await get(hub, "/varz")).json()["leaf"]
        assert (shown["tls_required"], shown["tls_verify"], shown["auth_timeout"]) == (True, True, 3)
        assert (await get(leaf, "/varz")).json()["leaf"]["remotes"][0]["tls_timeout"] == 2
        leaf.signal(signal.SIGTERM)

        async def remembered() -> bool:
            rows = (await get(hub, "/connz?state=closed")).json()["connections"]
            return any(row["kind"] == "Leafnode" and row["name"] == "leaf" for row in rows)

        await eventually(remembered, what="the end of the leaf node in connz")


@pytest.mark.parametrize("name", ["tcp", "tls", "tls at once", "ws", "wss"])
@pytest.mark.parametrize("kind", [ServerKind.OURS, ServerKind.REAL], ids=lambda kind: kind.value)
@pytest.mark.mixed
async def test_a_proxy_may_lie_between(kind: ServerKind, name: str, authority: CertificateAuthority) -> None:
    transport = transports(authority)[name]
    async with running_server(ServerKind.OURS, config=hub_config(transport)) as hub, http_proxy("u:p") as proxy:
        tunnel = f'proxy {{ url: "http://127.0.0.1:{proxy.port}", username: u, password: p }}'
        entry = f'{{ url: "{hub_url(transport, hub)}"\n{transport.remote}\n{tunnel} }}'
        config = f"server_name: leaf\nleafnodes {{ reconnect: '100ms'\nremotes: [ {entry} ] }}\n"
        async with running_server(kind, config=config) as leaf, client_of(hub) as above, client_of(leaf) as below:
            await until_heard(above, below, "down")
            assert proxy.tunnels == [hub_url(transport, hub).partition("://")[2]]


async def test_a_proxy_that_refuses_is_named_in_the_log() -> None:
    async with http_proxy("u:other") as proxy:
        entry = (
            f'{{ url: "ws://127.0.0.1:1", proxy {{ url: "http://127.0.0.1:{proxy.port}", username: u, password: p }} }}'
        )
        config = f"leafnodes {{ reconnect: '100ms', remotes: [ {entry} ] }}\n"
        async with running_server(ServerKind.OURS, config=config) as leaf:
            await eventually(lambda: "proxy CONNECT failed: 407" in leaf.log_text(), what="the refusal")


async def test_a_reload_brings_another_certificate_for_leaf_nodes(
    authority: CertificateAuthority, tmp_path_factory: pytest.TempPathFactory
) -> None:
    folder = tmp_path_factory.mktemp("renewed")
    old = authority.issue("hub-old", dns=("elsewhere",))
    for file, part in (("cert.pem", old.cert_file), ("cert.key", old.key_file)):
        (folder / file).write_bytes(part.read_bytes())
    transport = Transport(
        scheme="tls", hub=f'tls {{ cert_file: "{folder}/cert.pem", key_file: "{folder}/cert.key" }}',
        remote=f'tls {{ ca_file: "{authority.ca_file}" }}',
    )  # fmt: skip
    async with hub_and_leaf((ServerKind.OURS, ServerKind.OURS), transport) as (hub, leaf):
        await eventually(lambda: "x509" in leaf.log_text(), what="a refusal of the old certificate")
        shown = authority.issue_server("renewed-hub")
        for file, part in (("cert.pem", shown.cert_file), ("cert.key", shown.key_file)):
            (folder / file).write_bytes(part.read_bytes())
        hub.signal(signal.SIGHUP)

        async def joined() -> bool:
            return bool(await compression(leaf))

        await eventually(joined, what="the connection")
