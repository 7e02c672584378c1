"""Leafnode transports (TLS, S2, WebSocket) between natsfleet and nats-server."""

from __future__ import annotations

import signal
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import PAIRS, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.http_proxy import http_proxy
from tests.kit.leafnode_transports import Transport, hub_and_leaf, hub_config, hub_url, transports
from tests.kit.message_exchange import assert_messages_flow, payload
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
"""(hub, leafnode) server kinds."""

NAMES = (
    "tcp",
    "tls",
    "tls that the hub asks for",
    "tls with certificates of both",
    "tls at once",
    "tls at once where that is a choice",
    "tls after a moment",
    "ws",
    "ws compressed",
    "ws without masks",
    "wss",
    "wss compressed without masks",
)
ACCOUNTS = "accounts { A { users: [{user: a, password: p}] }, B { users: [{user: b, password: p}] } }\n"
DENYING = 'account: B\ndeny_imports: ["no.in.>"]\ndeny_exports: ["no.out.>"]'


async def get_compression_modes(server: Server) -> set[str]:
    page = (await get(server, "/leafz")).json()
    return {row["compression"] for row in page["leafs"]}


@pytest.mark.matrix
@pairs
@pytest.mark.parametrize("name", NAMES)
async def test_publish_in_both_directions(kinds: Kinds, name: str, authority: CertificateAuthority) -> None:
    async with (
        hub_and_leaf(kinds, transports(authority)[name]) as (hub, leaf),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await assert_messages_flow(hub_client, leaf_client)


async def test_hub_accepts_a_compressed_websocket_message_above_max_payload(authority: CertificateAuthority) -> None:
    """nats-server compresses all its pending output, protocol lines included, into one WebSocket message."""
    transport = replace(transports(authority)["ws compressed"], hub="compression: off")
    async with (
        hub_and_leaf((ServerKind.NATSFLEET, ServerKind.NATS_SERVER), transport) as (hub, leaf),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await hub_client.subscribe("large", sid="5")
        await wait_for_delivery(leaf_client, hub_client, "ready")
        for _ in range(3):
            await leaf_client.publish("large", payload(1 << 20))
        for _ in range(3):
            assert (await hub_client.expect_message()).payload == payload(1 << 20)


@pytest.mark.matrix
@pairs
@pytest.mark.parametrize("name", NAMES)
async def test_deny_rules_apply_per_remote(kinds: Kinds, name: str, authority: CertificateAuthority) -> None:
    remotes = [("a", "account: A"), ("b", DENYING)]
    transport = transports(authority)[name]
    async with hub_and_leaf(kinds, transport, remotes=remotes, more=ACCOUNTS) as servers, AsyncExitStack() as stack:
        a_above, a_below, b_above, b_below = [
            await stack.enter_async_context(connected_client(server, user=user, **{"pass": "p"}))
            for user in "ab"
            for server in servers
        ]
        for hub_client, leaf_client in ((a_above, a_below), (b_above, b_below)):
            await hub_client.subscribe("no.out.>", sid="1")
            await hub_client.subscribe("ok.>", sid="2")
            await leaf_client.subscribe("no.in.>", sid="3")
            await leaf_client.subscribe("ok.>", sid="4")
            await wait_for_delivery(hub_client, leaf_client, "down")
            await wait_for_delivery(leaf_client, hub_client, "up")
        for hub_client, leaf_client in ((a_above, a_below), (b_above, b_below)):
            await hub_client.send(b"PUB no.in.x 4\r\ndown\r\nPUB ok.x 4\r\ndown\r\n")
            await leaf_client.send(b"PUB no.out.x 2\r\nup\r\nPUB ok.x 2\r\nup\r\n")
        assert await drain_messages(a_above) == {("no.out.x", b"up"), ("ok.x", b"up"), ("ok.x", b"down")}
        assert await drain_messages(a_below) == {("no.in.x", b"down"), ("ok.x", b"down"), ("ok.x", b"up")}
        assert await drain_messages(b_above) == {("ok.x", b"up"), ("ok.x", b"down")}
        assert await drain_messages(b_below) == {("ok.x", b"down"), ("ok.x", b"up")}


async def drain_messages(client: RawClient) -> set[tuple[str, bytes]]:
    """Collect messages until the last one of each publisher, on `ok.x`, has arrived."""
    messages: set[tuple[str, bytes]] = set()
    while not messages >= {("ok.x", b"up"), ("ok.x", b"down")}:
        message = await client.expect_message()
        messages.add((message.subject, message.payload))
    await client.ping_pong()
    return messages


# High thresholds keep a loaded machine from changing the compression level.
AUTO_LOW_RTT = '{ mode: s2_auto\n rtt_thresholds: ["5s", "6s"] }'
S2_MODES = ("s2_uncompressed", "s2_fast", "s2_better", "s2_best")
NEGOTIATION_CASES = {
    # Configured modes of hub and leafnode, then their negotiated modes.
    "defaults": ("", "", S2_MODES, S2_MODES),
    "near": (AUTO_LOW_RTT, AUTO_LOW_RTT, "s2_uncompressed", "s2_uncompressed"),
    "hub fast": ("s2_fast", AUTO_LOW_RTT, "s2_fast", "s2_uncompressed"),
    "better and best": ("s2_better", "s2_best", "s2_better", "s2_best"),
    "accept and auto": ("accept", AUTO_LOW_RTT, "s2_fast", "s2_uncompressed"),
    "hub off": ("off", "s2_best", "off", "off"),
    "leaf off": ("s2_best", "off", "off", "off"),
    "both accept": ("accept", "accept", "off", "off"),
    "hub unsupported": ("not_supported", "s2_best", "not supported", "not supported"),
    "leaf unsupported": ("s2_best", "not_supported", "not supported", "not supported"),
}


def format_compression(text: str) -> str:
    return f"compression: {text}" if text else ""


@pytest.mark.matrix
@pairs
@pytest.mark.parametrize("case", sorted(NEGOTIATION_CASES))
@pytest.mark.parametrize("name", ["tcp", "tls", "ws"])
async def test_compression_negotiation(kinds: Kinds, case: str, name: str, authority: CertificateAuthority) -> None:
    hub_mode, leaf_mode, hub_has, leaf_has = NEGOTIATION_CASES[case]
    transport = transports(authority)[name]
    async with (
        hub_and_leaf(
            kinds, transport, leafnodes=format_compression(hub_mode), remotes=[("", format_compression(leaf_mode))]
        ) as (hub, leaf),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await assert_messages_flow(hub_client, leaf_client)

        for server, expected in ((hub, hub_has), (leaf, leaf_has)):
            [actual] = await get_compression_modes(server)
            assert actual in expected if isinstance(expected, tuple) else actual == expected


@pairs
async def test_websocket_compression_disables_s2(kinds: Kinds, authority: CertificateAuthority) -> None:
    async with (
        hub_and_leaf(kinds, transports(authority)["ws compressed"]) as (hub, leaf),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await wait_for_delivery(hub_client, leaf_client, "down")
        assert (await get_compression_modes(hub), await get_compression_modes(leaf)) == ({"off"}, {"off"})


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
async def test_untrusted_peer_is_rejected(
    kinds: Kinds, name: str, remote: str, authority: CertificateAuthority
) -> None:
    known = transports(authority)
    base = known[name]
    own = known[remote].remote if remote else ""
    transport = Transport(scheme=base.scheme, hub=base.hub, websocket=base.websocket, remote=own)
    async with hub_and_leaf(kinds, transport) as (hub, leaf):

        def handshake_failed() -> bool:
            texts = hub.log_text() + leaf.log_text()
            return "TLS leafnode handshake error: " in texts or "TLS handshake error" in texts

        await eventually(handshake_failed, what="a TLS handshake error")
        assert (await get_compression_modes(hub), await get_compression_modes(leaf)) == (set(), set())


@pairs
async def test_certificate_maps_to_user(kinds: Kinds, authority: CertificateAuthority) -> None:
    cert = authority.issue_server()
    own = authority.issue("b-leaf", subject=(("CN", "leaf"),), email=("b@example.org",))
    ca = f'ca_file: "{authority.ca_file}"'
    hub_tls = f'tls {{ cert_file: "{cert.cert_file}", key_file: "{cert.key_file}", {ca}, verify_and_map: true }}'
    transport = Transport(
        scheme="tls", hub=hub_tls, remote=f'tls {{ cert_file: "{own.cert_file}", key_file: "{own.key_file}", {ca} }}'
    )
    users = "[{user: 'b@example.org'}, {user: b, password: p}]"
    extra = f"accounts {{ A {{ users: [{{user: a, password: p}}] }}, B {{ users: {users} }} }}"
    async with (
        hub_and_leaf(kinds, transport, remotes=[("", "account: A")], more=extra) as (hub, leaf),
        connected_client(hub, user="b", **{"pass": "p"}) as hub_client,
        connected_client(leaf, user="a", **{"pass": "p"}) as leaf_client,
    ):
        await wait_for_delivery(hub_client, leaf_client, "down")
        await wait_for_delivery(leaf_client, hub_client, "up")


@pairs
async def test_monitoring_reports_tls_details(kinds: Kinds, authority: CertificateAuthority) -> None:
    transport = transports(authority)["tls with certificates of both"]
    extra = "accounts { A { users: [{user: a, password: p}] } }"
    async with hub_and_leaf(kinds, transport, remotes=[("a", "account: A")], more=extra) as (hub, leaf):
        credentials = {"user": "a", "pass": "p"}
        async with (
            connected_client(hub, **credentials) as hub_client,
            connected_client(leaf, **credentials) as leaf_client,
        ):
            await wait_for_delivery(hub_client, leaf_client, "down")
        for server, name, subject in ((hub, "leaf", "CN=leaf"), (leaf, "", "CN=localhost")):
            rows = (await get(server, "/connz?auth=1&acc=A")).json()["connections"]
            [row] = [row for row in rows if row["kind"] == "Leafnode"]
            assert "type" not in row and row["account"] == "A" and row.get("name", "") == name
            assert row["tls_version"] == "1.3" and row["tls_cipher_suite"].startswith("TLS_")
            assert [cert["subject"] for cert in row["tls_peer_certs"]] == [subject]
            assert row.get("authorized_user", "") == ("a" if server is hub else "")
        listener = (await get(hub, "/varz")).json()["leaf"]
        assert (listener["tls_required"], listener["tls_verify"], listener["auth_timeout"]) == (True, True, 3)
        assert (await get(leaf, "/varz")).json()["leaf"]["remotes"][0]["tls_timeout"] == 2
        leaf.signal(signal.SIGTERM)

        async def is_listed_as_closed() -> bool:
            rows = (await get(hub, "/connz?state=closed")).json()["connections"]
            return any(row["kind"] == "Leafnode" and row["name"] == "leaf" for row in rows)

        await eventually(is_listed_as_closed, what="the closed leafnode in /connz")


@pytest.mark.parametrize("name", ["tcp", "tls", "tls at once", "ws", "wss"])
@pytest.mark.parametrize("kind", [ServerKind.NATSFLEET, ServerKind.NATS_SERVER], ids=lambda kind: kind.value)
@pytest.mark.mixed
async def test_connect_through_http_proxy(kind: ServerKind, name: str, authority: CertificateAuthority) -> None:
    transport = transports(authority)[name]
    async with running_server(ServerKind.NATSFLEET, config=hub_config(transport)) as hub, http_proxy("u:p") as proxy:
        tunnel = f'proxy {{ url: "http://127.0.0.1:{proxy.port}", username: u, password: p }}'
        entry = f'{{ url: "{hub_url(transport, hub)}"\n{transport.remote}\n{tunnel} }}'
        config = f"server_name: leaf\nleafnodes {{ reconnect: '100ms'\nremotes: [ {entry} ] }}\n"
        async with (
            running_server(kind, config=config) as leaf,
            connected_client(hub) as hub_client,
            connected_client(leaf) as leaf_client,
        ):
            await wait_for_delivery(hub_client, leaf_client, "down")
            assert proxy.tunnels == [hub_url(transport, hub).partition("://")[2]]


async def test_proxy_error_is_logged() -> None:
    async with http_proxy("u:other") as proxy:
        entry = (
            f'{{ url: "ws://127.0.0.1:1", proxy {{ url: "http://127.0.0.1:{proxy.port}", username: u, password: p }} }}'
        )
        config = f"leafnodes {{ reconnect: '100ms', remotes: [ {entry} ] }}\n"
        async with running_server(ServerKind.NATSFLEET, config=config) as leaf:
            await eventually(lambda: "proxy CONNECT failed: 407" in leaf.log_text(), what="the proxy error")


async def test_reload_rotates_certificate(
    authority: CertificateAuthority, tmp_path_factory: pytest.TempPathFactory
) -> None:
    directory = tmp_path_factory.mktemp("renewed")
    old = authority.issue("hub-old", dns=("elsewhere",))
    for file, part in (("cert.pem", old.cert_file), ("cert.key", old.key_file)):
        (directory / file).write_bytes(part.read_bytes())
    transport = Transport(
        scheme="tls",
        hub=f'tls {{ cert_file: "{directory}/cert.pem", key_file: "{directory}/cert.key" }}',
        remote=f'tls {{ ca_file: "{authority.ca_file}" }}',
    )
    async with hub_and_leaf((ServerKind.NATSFLEET, ServerKind.NATSFLEET), transport) as (hub, leaf):
        await eventually(lambda: "x509" in leaf.log_text(), what="the old certificate to be rejected")
        cert = authority.issue_server("renewed-hub")
        for file, part in (("cert.pem", cert.cert_file), ("cert.key", cert.key_file)):
            (directory / file).write_bytes(part.read_bytes())
        hub.signal(signal.SIGHUP)

        async def is_connected() -> bool:
            return bool(await get_compression_modes(leaf))

        await eventually(is_connected, what="the connection")
