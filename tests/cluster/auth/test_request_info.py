"""A client of the exporting account cannot pose as an importer."""

from __future__ import annotations

from tests.kit.clusters import connected_client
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
