"""Interest propagation and message forwarding between hub and leafnode, mixing natsfleet and nats-server.

In these tests JetStream always runs on nats-server.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.leafnode_peer import leaf_port
from tests.kit.leafnode_wiretap import HUB, PERMISSIONS_CONFIG, leaf_config, parametrize_hub_and_leaf, tapped_leaf
from tests.kit.raw_client import RawClient
from tests.kit.servers import ServerKind, running_server
from tests.kit.wiretap import Side, Wiretap

Kinds = tuple[ServerKind, ServerKind]
DIALLER, LISTENER = Side.DIALER, Side.LISTENER


@parametrize_hub_and_leaf
async def test_leafnode_applies_advertised_permissions(kinds: Kinds) -> None:
    async with (
        tapped_leaf(kinds, hub=HUB + PERMISSIONS_CONFIG, user="limited") as (hub, leaf, wire),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await hub_client.subscribe(">", sid="1")
        await wire.wait_for_line(LISTENER, b"LS+ >")
        await leaf_client.send(b"SUB other 1\r\nSUB in.a 2\r\n")
        assert await wire.wait_for_line(DIALLER, b"LS+ in.a") == b"LS+ in.a"
        await wait_for_delivery(leaf_client, hub_client, "out.mark")
        await leaf_client.send(b"PUB out.secret 1\r\n1\r\nPUB hidden 1\r\n2\r\nPUB out.x 1\r\n3\r\n")
        await wire.wait_for_line(DIALLER, b"LMSG out.x 1")
        bound = wire.json_bodies(LISTENER, b"INFO")[1]
        assert bound["export"] == {"allow": ["out.>", "shared"], "deny": ["out.secret"]}
        assert bound["import"] == {"allow": ["in.>", "shared"]}
        sent = b"\n".join(wire.lines(DIALLER))
        assert b"other" not in sent and b"secret" not in sent and b"hidden" not in sent


@parametrize_hub_and_leaf
async def test_advertised_permissions_may_name_a_queue_group(kinds: Kinds) -> None:
    permissions = '{ subscribe: { allow: ["in.>", "jobs workers"], deny: ["in.a others"] } }'
    users = f"""
        authorization {{ users: [{{user: limited, password: p, permissions: {permissions}}}, {{user: local}}] }}
        no_auth_user: local"""
    async with (
        tapped_leaf(kinds, hub=HUB + users, user="limited") as (hub, leaf, _),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await wait_for_delivery(hub_client, leaf_client, "in.a")


@parametrize_hub_and_leaf
async def test_deny_imports_and_exports(kinds: Kinds) -> None:
    denied = 'deny_imports: ["no.in.>"], deny_exports: ["no.out.>"]'
    async with (
        tapped_leaf(kinds, remote=denied) as (hub, leaf, wire),
        connected_client(hub, echo=False) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        await hub_client.subscribe(">", sid="1")
        await wire.wait_for_line(LISTENER, b"LS+ >")
        await leaf_client.send(b"SUB no.in.a 1\r\nSUB no.> 2\r\n")
        await wire.wait_for_line(DIALLER, b"LS+ no.>")
        await wait_for_delivery(hub_client, leaf_client, "mark")
        await hub_client.send(b"PUB no.in.b 1\r\n1\r\nPUB no.other 1\r\n2\r\n")
        await leaf_client.expect(b"MSG no.other 2 1\r\n2\r\n")
        await leaf_client.send(b"PUB no.out.x 1\r\n3\r\nPUB yes 1\r\n4\r\n")
        await wire.wait_for_line(DIALLER, b"LMSG yes 1")
        [connect] = wire.json_bodies(DIALLER, b"CONNECT")
        assert connect["deny_pub"] == ["no.in.>"]
        assert b"LS+ no.in.a" not in wire.lines(DIALLER)
        assert not [line for side in Side for line in wire.lines(side, b"LMSG no.") if b"other" not in line]


PUBLISHED = b"""PUB p.N 1\r\na\r\nPUB p.N rep 1\r\nb\r\nPUB q.N 1\r\nc\r\nPUB q.N rep 1\r\nd\r
HPUB p.N 12 13\r\nNATS/1.0\r\n\r\ne\r\nHPUB q.N rep 12 13\r\nNATS/1.0\r\n\r\nf\r\n"""
FORMS = """LMSG p.N 1, LMSG p.N rep 1, LMSG q.N | g 1, LMSG q.N + rep g 1, HMSG p.N 12 13, HMSG q.N + rep g 12 13"""


@parametrize_hub_and_leaf
async def test_message_formats_in_both_directions(kinds: Kinds) -> None:
    async with (
        tapped_leaf(kinds) as (hub, leaf, wire),
        connected_client(hub, headers=True) as hub_client,
        connected_client(leaf, headers=True) as leaf_client,
    ):
        for publisher, subscriber, side, name in (
            (hub_client, leaf_client, LISTENER, "down"),
            (leaf_client, hub_client, DIALLER, "up"),
        ):
            await subscriber.send(f"SUB p.{name} 1\r\nSUB q.{name} g 2\r\n".encode())
            await wait_for_delivery(publisher, subscriber, "before")
            await publisher.send(PUBLISHED.replace(b".N", f".{name}".encode()))
            for _ in range(6):
                await subscriber.expect_message()
            sent = [line.decode() for line in wire.lines(side) if f".{name} ".encode() in line + b" "]
            assert [line for line in sent if line[1:5] == "MSG "] == FORMS.replace(".N", f".{name}").split(", ")


@asynccontextmanager
async def sibling_leafnodes(
    kinds: Kinds, *, hub: str = HUB, remote: str = ""
) -> AsyncIterator[tuple[Wiretap, RawClient, RawClient, RawClient]]:
    """Run a hub with two leafnodes, the first behind a proxy. Yield the proxy and a client of each server."""
    async with (
        tapped_leaf(kinds, hub=hub, remote=remote) as (hub_server, one, wire),
        running_server(kinds[1], config=leaf_config(leaf_port(hub_server), name="other")) as other,
        connected_client(hub_server) as at_hub,
        connected_client(one) as at_leaf,
        connected_client(other) as at_sibling,
    ):
        await wait_for_delivery(at_hub, at_leaf, "here")
        await wait_for_delivery(at_hub, at_sibling, "there")
        yield wire, at_hub, at_leaf, at_sibling


ISOLATED = {
    "set on hub": (HUB.replace("listen:", "isolate_leafnode_interest: true, listen:"), ""),
    "requested by leafnode": (HUB, "request_isolation: true"),
}


@parametrize_hub_and_leaf
@pytest.mark.parametrize("mode", sorted(ISOLATED))
async def test_isolated_leafnodes_do_not_share_interest(kinds: Kinds, mode: str) -> None:
    hub, remote = ISOLATED[mode]
    async with sibling_leafnodes(kinds, hub=hub, remote=remote) as (wire, at_hub, _, at_sibling):
        await at_sibling.subscribe("east", sid="1")
        await wait_for_delivery(at_hub, at_sibling, "there.2")
        await at_hub.subscribe("south", sid="1")
        await wire.wait_for_line(LISTENER, b"LS+ south")
        assert b"LS+ east" not in wire.lines(LISTENER)
        await at_hub.publish("east", b"z")
        await at_sibling.expect(b"MSG east 1 1\r\nz\r\n")


@parametrize_hub_and_leaf
async def test_leafnodes_share_interest_by_default(kinds: Kinds) -> None:
    async with sibling_leafnodes(kinds) as (wire, _, at_leaf, at_sibling):
        await at_sibling.subscribe("east", sid="1")
        assert await wire.wait_for_line(LISTENER, b"LS+ east") == b"LS+ east"
        await wait_for_delivery(at_leaf, at_sibling, "west")
        await at_leaf.send(b"PUB east 1\r\nz\r\n")
        await at_sibling.expect(b"MSG east 1 1\r\nz\r\n")


@parametrize_hub_and_leaf
async def test_jetstream_subjects_are_not_forwarded(kinds: Kinds) -> None:
    """This applies even if neither side has JetStream enabled."""
    async with (
        tapped_leaf(kinds) as (hub, leaf, wire),
        connected_client(hub) as hub_client,
        connected_client(leaf) as leaf_client,
    ):
        for publisher, subscriber, side in ((hub_client, leaf_client, LISTENER), (leaf_client, hub_client, DIALLER)):
            await subscriber.send(b"SUB > 1\r\nSUB $JS.API.X 2\r\nSUB $KV.b.k 3\r\nSUB $OBJ.o.x 4\r\n")
            await wait_for_delivery(publisher, subscriber, "mark")
            await publisher.send(b"PUB $JS.API.X 0\r\n\r\nPUB $KV.b.k 0\r\n\r\nPUB $OBJ.o.x 0\r\n\r\nPUB end 0\r\n\r\n")
            await subscriber.expect(b"MSG end 1 0\r\n\r\n")
            assert wire.lines(side, b"LMSG end")
            assert not [line for line in wire.lines(side, b"LMSG $") if b"$SYS" not in line]
            await subscriber.send(b"UNSUB 1\r\nUNSUB 2\r\nUNSUB 3\r\nUNSUB 4\r\n")
            await subscriber.ping_pong()


JETSTREAM_TOPOLOGIES = [
    pytest.param((ServerKind.NATS_SERVER, ServerKind.NATSFLEET), LISTENER, id="real-hub-jetstream-ours-dials"),
    pytest.param((ServerKind.NATSFLEET, ServerKind.NATS_SERVER), DIALLER, id="real-leaf-jetstream-ours-is-dialled"),
    pytest.param((ServerKind.NATS_SERVER, ServerKind.NATS_SERVER), LISTENER, id="real-hub-jetstream"),
    pytest.param((ServerKind.NATS_SERVER, ServerKind.NATS_SERVER), DIALLER, id="real-leaf-jetstream"),
]
"""(hub, leafnode) server kinds, and the side that runs JetStream."""
STREAMS = 'jetstream { store_dir: "$FOLDER/streams", domain: D }\n'


@asynccontextmanager
async def jetstream_on(kinds: Kinds, side: Side) -> AsyncIterator[tuple[Wiretap, RawClient, RawClient]]:
    """Yield the proxy, a client on the JetStream side and a client on the other side."""
    hub, leaf = (HUB + STREAMS, "") if side is LISTENER else (HUB, STREAMS)
    options = {"headers": True, "no_responders": True}
    async with (
        tapped_leaf(kinds, hub=hub, leaf=leaf) as (hub_server, leaf_server, wire),
        connected_client(hub_server, **options) as one,
        connected_client(leaf_server, **options) as other,
    ):
        near, far = (one, other) if side is LISTENER else (other, one)
        await wait_for_delivery(near, far, "there")
        await wait_for_delivery(far, near, "back")
        yield wire, near, far


async def api_request(client: RawClient, subject: str, request: dict[str, object]) -> dict[str, object]:
    """Send a JetStream API request and return the response, or {} if there are no responders."""
    await client.subscribe("_INBOX.asked", sid="80")
    await client.send(f"PUB {subject} _INBOX.asked {len(json.dumps(request))}\r\n{json.dumps(request)}\r\n".encode())
    message = await client.expect_message()
    await client.send(b"UNSUB 80\r\n")
    await client.ping_pong()
    response: dict[str, object] = {} if b" 503" in message.header else message.json()
    return response


@pytest.mark.parametrize(("kinds", "side"), JETSTREAM_TOPOLOGIES)
async def test_remote_jetstream_requires_domain_prefix(kinds: Kinds, side: Side) -> None:
    async with jetstream_on(kinds, side) as (wire, near, far):
        assert await wire.wait_for_line(side, b"LS+ $JS.D.API.INFO") == b"LS+ $JS.D.API.INFO"
        assert (await api_request(near, "$JS.API.INFO", {}))["domain"] == "D"
        assert (await api_request(far, "$JS.D.API.INFO", {}))["domain"] == "D"
        assert await api_request(far, "$JS.API.INFO", {}) == {}
        assert not wire.lines(side.other, b"LMSG $JS.API.")


@pytest.mark.parametrize(("kinds", "side"), JETSTREAM_TOPOLOGIES)
async def test_push_delivery_keeps_original_subject(kinds: Kinds, side: Side) -> None:
    async with jetstream_on(kinds, side) as (wire, near, far):
        created = await api_request(near, "$JS.API.STREAM.CREATE.S", {"name": "S", "subjects": ["ev.>"]})
        assert "error" not in created, created
        await far.subscribe("push", sid="7")
        await wait_for_delivery(near, far, "mark")
        consumer = {"deliver_subject": "push", "ack_policy": "explicit", "durable_name": "C", "deliver_policy": "all"}
        created = await api_request(near, "$JS.API.CONSUMER.CREATE.S.C", {"stream_name": "S", "config": consumer})
        assert "error" not in created, created
        await near.send(b"PUB ev.one 5\r\nhello\r\n")
        message = await far.expect_message()
        assert (message.subject, message.payload) == ("ev.one", b"hello")
        assert message.reply.startswith("$JS.ACK.") and "@" not in message.reply
        [pushed] = wire.lines(side, b"LMSG push ")
        assert pushed == f"LMSG push {message.reply}@ev.one 5".encode()
        # The ack is routed back to the consumer.
        await far.send(f"PUB {message.reply} 4\r\n+ACK\r\n".encode())
        assert await wire.wait_for_line(side.other, b"LMSG $JS.ACK.") == f"LMSG {message.reply} 4".encode()


SYSTEM = "accounts { SYS {} }\nsystem_account: SYS\n"


def build_gateway_config(name: str) -> str:
    return f'gateway {{ name: {name}, listen: "127.0.0.1:-1" }}\n' + SYSTEM


@parametrize_hub_and_leaf
async def test_gateway_reply_prefix_is_subscribed(kinds: Kinds) -> None:
    async with tapped_leaf(kinds, hub=HUB + build_gateway_config("GA"), leaf=build_gateway_config("GB")) as (
        hub,
        _,
        wire,
    ):
        for side in Side:
            assert await wire.wait_for_line(side, b"LS+ _GR_") == b"LS+ _GR_.>"
        async with connected_client(hub) as hub_client:
            await hub_client.subscribe("mark")
            await wire.wait_for_line(LISTENER, b"LS+ mark")
        for side in Side:
            assert len(wire.lines(side, b"LS+ _GR_")) == 1 and not wire.lines(side, b"LS+ $GR")


WITH_SYSTEM = "accounts { SYS { users: [{user: s, password: p}] } }\nsystem_account: SYS\n"


@parametrize_hub_and_leaf
async def test_system_ping_reaches_hub_and_leafnode(kinds: Kinds) -> None:
    """System requests cross the leafnode connection in both directions."""
    credentials = {"user": "s", "pass": "p"}
    async with (
        tapped_leaf(kinds, hub=HUB + WITH_SYSTEM, leaf=WITH_SYSTEM, user="s", remote="account: SYS") as (
            hub,
            leaf,
            wire,
        ),
        connected_client(hub, **credentials) as hub_client,
        connected_client(leaf, **credentials) as leaf_client,
    ):
        await wait_for_delivery(hub_client, leaf_client, "down")
        await wait_for_delivery(leaf_client, hub_client, "up")
        assert wire.json_bodies(LISTENER, b"INFO")[1]["acc_is_sys"] is True
        for client in (hub_client, leaf_client):
            await client.subscribe("_INBOX.all", sid="1")
            await client.send(b"PUB $SYS.REQ.SERVER.PING.IDZ _INBOX.all 0\r\n\r\n")
            names = {(await client.expect_message()).json()["name"] for _ in range(2)}
            assert names == {"hub", "leaf"}
            await client.send(b"UNSUB 1\r\n")
