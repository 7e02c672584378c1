"""The leafnode handshake between natsfleet and nats-server, observed through a proxy."""

from __future__ import annotations

import pytest

from tests.kit.clusters import cluster_config, connected_client, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.leafnode_peer import leaf_port
from tests.kit.leafnode_wiretap import HUB, PERMISSIONS_CONFIG, leaf_config, parametrize_hub_and_leaf, tapped_leaf
from tests.kit.s2 import IDENTIFIER
from tests.kit.servers import ServerKind, running_server
from tests.kit.wiretap import Edit, Side, drop_lines, override_fields, wiretap

Kinds = tuple[ServerKind, ServerKind]
DIALLER, LISTENER = Side.DIALER, Side.LISTENER


@parametrize_hub_and_leaf
async def test_handshake_sequence(kinds: Kinds) -> None:
    async with tapped_leaf(kinds) as (hub, _, wire), connected_client(hub) as hub_client:
        await wire.wait_for_line(DIALLER, b"LS+ $LDS.")
        await hub_client.subscribe("mark")
        await wire.wait_for_line(LISTENER, b"LS+ mark")
        first, bound = wire.json_bodies(LISTENER, b"INFO")
        assert first["client_id"] > 0 and first["nonce"] and first["leafnode_urls"] == [f"127.0.0.1:{leaf_port(hub)}"]
        assert first["info_on_connect"] is first["auth_required"] is True
        assert (bound["connect_info"], bound["remote_account"]) == (True, "$G")
        for side in Side:
            assert len(wire.lines(side, b"LS+ $LDS.")) == 1
        lines = wire.connections[0].sent[LISTENER]
        assert [line.partition(b" ")[0] for line in lines[:3]] == [b"INFO", b"INFO", b"LS+"]


LONG_AUTH_TIMEOUT_HUB = HUB.replace("listen:", "authorization { timeout: 30 }, listen:")


@parametrize_hub_and_leaf
async def test_leafnode_times_out_without_info(kinds: Kinds) -> None:
    async with tapped_leaf(kinds, hub=LONG_AUTH_TIMEOUT_HUB, edit=drop_lines(b"INFO", LISTENER)) as (_, _, wire):
        assert (await wire.wait_closed()).sent[DIALLER] == []
        wire.edit = drop_lines(b"INFO", LISTENER, if_field="connect_info")
        assert await wire.wait_for_line(DIALLER, b"-ERR") == b"-ERR 'Stale Leaf Node Connection - Closing'"


@parametrize_hub_and_leaf
@pytest.mark.parametrize("missing", ["client_id", "leafnode_urls"])
async def test_incomplete_hub_info_closes_silently(kinds: Kinds, missing: str) -> None:
    edit = override_fields(b"INFO", LISTENER, **{missing: None, "info_on_connect": None})
    async with tapped_leaf(kinds, hub=LONG_AUTH_TIMEOUT_HUB, edit=edit) as (_, _, wire):
        assert (await wire.wait_closed()).sent[DIALLER] == []


@parametrize_hub_and_leaf
@pytest.mark.parametrize("listener", ["nats", "cluster"])
async def test_wrong_port_closes_silently(kinds: Kinds, listener: str) -> None:
    async with (
        running_server(kinds[0], config=cluster_config()) as other,
        wiretap(other.port(listener)) as wire,
        running_server(kinds[1], config=leaf_config(wire.port)),
    ):
        assert (await wire.wait_closed()).sent[DIALLER] == []


@parametrize_hub_and_leaf
@pytest.mark.parametrize("peer_side", list(Side), ids=["detected-by-hub", "detected-by-leaf"])
async def test_loop_detection_closes_connection(kinds: Kinds, peer_side: Side) -> None:
    origin_side = peer_side.other
    async with tapped_leaf(kinds) as (_, _, wire):
        loop_interest = await wire.wait_for_line(origin_side, b"LS+ $LDS.")
        # After this, both sides have completed the handshake.
        await wire.wait_for_line(peer_side, b"LS+ $LDS.")
        await wire.connections[0].send_as(peer_side, loop_interest + b"\r\n")
        text = b"-ERR 'Loop detected for leafnode account=\"$G\". Delaying attempt to reconnect for 30s'"
        assert await wire.wait_for_line(origin_side, b"-ERR") == text
        await wire.wait_closed()


@parametrize_hub_and_leaf
async def test_duplicate_leafnode_replaces_old_connection(kinds: Kinds) -> None:
    async with tapped_leaf(kinds) as (hub, _, wire):
        await wire.wait_for_line(LISTENER, b"LS+ $LDS.")
        async with running_server(kinds[1], config=leaf_config(leaf_port(hub))):
            assert await wire.wait_for_line(LISTENER, b"-ERR") == b"-ERR 'Duplicate Remote LeafNode Connection'"
            await wire.wait_closed()


@parametrize_hub_and_leaf
@pytest.mark.parametrize("violation", ["PUB out.secret 1\r\nz\r\n", "SUB other 1\r\n"], ids=["publishes", "subscribes"])
async def test_permission_violation_closes_leafnode(kinds: Kinds, violation: str) -> None:
    """The proxy advertises wider permissions to the leafnode than the hub grants."""
    permissions = {"import": {"allow": ["in.>", "shared", "other"]}, "export": {"allow": ["out.>"]}}
    edit = override_fields(b"INFO", LISTENER, if_field="connect_info", **permissions)
    async with (
        tapped_leaf(kinds, hub=HUB + PERMISSIONS_CONFIG, user="limited", edit=edit) as (hub, leaf, wire),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await hub_client.subscribe("out.>")
        await wire.wait_for_line(LISTENER, b"LS+ out.>")
        await wait_for_delivery(leaf_client, hub_client, "out.mark")
        await leaf_client.send(violation.encode())
        kind, subject = ("Publish", "out.secret") if violation.startswith("PUB") else ("Subscription", "other")
        expected = f"-ERR 'Permissions Violation for {kind} to \"{subject}\"'"
        assert await wire.wait_for_line(LISTENER, b"-ERR") == expected.encode()
        await wire.wait_closed()


@parametrize_hub_and_leaf
async def test_leafnode_drops_denied_messages(kinds: Kinds) -> None:
    """The proxy advertises a deny rule to the leafnode that the hub does not have."""
    edit = override_fields(b"INFO", LISTENER, if_field="connect_info", **{"import": {"deny": ["no.>"]}})
    async with (
        tapped_leaf(kinds, edit=edit) as (hub, leaf, wire),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await leaf_client.subscribe(">", sid="7")
        await wire.wait_for_line(DIALLER, b"LS+ >")
        await wait_for_delivery(hub_client, leaf_client, "mark")
        await hub_client.send(b"PUB no.a 1\r\nz\r\nPUB yes 1\r\ny\r\n")
        await wire.wait_for_line(LISTENER, b"LMSG no.a 1")
        await leaf_client.expect(b"MSG yes 7 1\r\ny\r\n")
        assert not wire.connections[0].closed


@parametrize_hub_and_leaf
async def test_compression_starts_after_info_exchange(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB) as hub, wiretap(leaf_port(hub), edit=None) as wire:
        # High thresholds keep a loaded machine from changing the compression level.
        compression = 'compression: { mode: s2_auto, rtt_thresholds: ["5s", "6s"] }'
        async with running_server(kinds[1], config=leaf_config(wire.port, remote=compression)) as leaf:
            async with connected_client(hub) as hub_client, connected_client(leaf) as leaf_client:
                await wait_for_delivery(hub_client, leaf_client, "down")
            for side in Side:
                line, _, rest = wire.connections[0].raw[side].partition(b"\r\n")
                assert line.startswith(b'INFO {"') and b'"compression":"s2_' in line.replace(b" ", b"")
                assert rest.startswith(IDENTIFIER)


NAMES: dict[str, tuple[Edit, bytes]] = {
    "reserved": (override_fields(b"CONNECT", DIALLER, cluster="_"), b"cluster name is reserved"),
    "spaces": (override_fields(b"CONNECT", DIALLER, cluster="a b"), b"cluster name cannot contain spaces"),
    "the hub's": (override_fields(b"CONNECT", DIALLER, cluster="C"), b"remote leafnode has same cluster name"),
}


@parametrize_hub_and_leaf
@pytest.mark.parametrize("name", sorted(NAMES))
async def test_invalid_cluster_name_is_rejected(kinds: Kinds, name: str) -> None:
    edit, expected = NAMES[name]
    async with tapped_leaf(kinds, hub=HUB + cluster_config(), edit=edit) as (_, _, wire):
        assert await wire.wait_for_line(LISTENER, b"-ERR") == b"-ERR '" + expected + b"'"
        await wire.wait_closed()


@parametrize_hub_and_leaf
async def test_leafnode_disconnects_from_own_cluster(kinds: Kinds) -> None:
    """The leafnode learns the hub's cluster name from INFO."""
    async with tapped_leaf(kinds, hub=HUB + cluster_config(), leaf=cluster_config()) as (_, leaf, wire):
        await wire.wait_closed()
        await eventually(lambda: "remote leafnode has same cluster name" in leaf.log_text(), what="the reason")


def strip_connect_options(side: Side, line: bytes) -> bytes | None:
    return b"CONNECT {}" if line.startswith(b"CONNECT ") else line


@parametrize_hub_and_leaf
async def test_empty_connect_is_accepted(kinds: Kinds) -> None:
    async with (
        tapped_leaf(kinds, edit=strip_connect_options) as (hub, leaf, _),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await wait_for_delivery(hub_client, leaf_client, "down")
        await wait_for_delivery(leaf_client, hub_client, "up")
