"""A client or a leafnode of the exporting account cannot pose as an importer."""

from __future__ import annotations

import json

import pytest

from tests.kit.clusters import connected_client
from tests.kit.leafnode_peer import fake_hub, leaf_peer
from tests.kit.servers import ServerKind, running_server

CONFIG = 'accounts { EXP { users: [{ user: exp, password: p }], exports: [{ service: "svc" }] } }'
FORGED_LINES = (
    b'Nats-Request-Info: {"acc":"IMP"}',
    b'nats-request-info:{"acc":"IMP"}',
    b'NATS-REQUEST-INFO : {"acc":"IMP"}',
    b'A: b\nNats-Request-Info: {"acc":"IMP"}',
)


async def test_client_cannot_send_request_info() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=CONFIG) as server,
        connected_client(server, user="exp", headers=True, **{"pass": "p"}) as client,
    ):
        await client.subscribe("svc")
        for line in FORGED_LINES:
            block = b"NATS/1.0\r\nKeep: this\r\n%b\r\n\r\n" % line
            await client.send(b"HPUB svc reply %d %d\r\n%bhi\r\n" % (len(block), len(block) + 2, block))
            message = await client.expect_message()
            assert b"nats-request-info" not in message.header.lower(), line
            assert b"Keep: this" in message.header, line
            assert (message.reply, message.payload) == ("reply", b"hi"), line


def encode_leaf_message(line: bytes) -> bytes:
    block = b"NATS/1.0\r\nKeep: this\r\n%b\r\n\r\n" % line
    return b"HMSG svc reply %d %d\r\n%bhi\r\n" % (len(block), len(block) + 2, block)


def read_request_infos(header: bytes) -> list[dict[str, object]]:
    fields = (line.partition(b":") for line in header.splitlines())
    return [json.loads(value) for name, _, value in fields if name.strip().lower() == b"nats-request-info"]


@pytest.mark.parametrize("claims_to_be_hub", [False, True])
async def test_hub_names_the_account_of_the_leafnode_connection(claims_to_be_hub: bool) -> None:
    config = CONFIG + '\nleafnodes { listen: "127.0.0.1:-1" }'
    async with (
        running_server(ServerKind.NATSFLEET, config=config) as server,
        connected_client(server, user="exp", headers=True, **{"pass": "p"}) as client,
        leaf_peer(server) as leaf,
    ):
        await client.subscribe("svc")
        await leaf.join(user="exp", is_hub=claims_to_be_hub, **{"pass": "p"})
        for line in FORGED_LINES:
            await leaf.send(encode_leaf_message(line))
            message = await client.expect_message()
            assert [info["acc"] for info in read_request_infos(message.header)] == ["EXP"], line
            assert b"Keep: this" in message.header, line
            assert (message.reply, message.payload) == ("reply", b"hi"), line
        await leaf.send(encode_leaf_message(FORGED_LINES[0]))
        message = await client.expect_message()
        assert read_request_infos(message.header) == [{"acc": "EXP", "claimed": {"acc": "IMP"}}]


async def test_leafnode_believes_the_hub_that_it_has_dialed() -> None:
    async with fake_hub() as hub:
        config = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{hub.port}" }}] }}'
        async with (
            running_server(ServerKind.NATSFLEET, config=config) as server,
            connected_client(server, headers=True) as client,
        ):
            await client.subscribe("svc")
            leaf, _ = await hub.accept_and_handshake()
            await leaf.send(encode_leaf_message(FORGED_LINES[0]))
            assert read_request_infos((await client.expect_message()).header) == [{"acc": "IMP"}]
            await leaf.close()
