"""Account imports with the importer and exporter on different servers."""

from __future__ import annotations

import json

import pytest

from tests.kit.clusters import PAIRS, clustered_pair, connected_client, pair_name, wait_for_delivery
from tests.kit.servers import ServerKind

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
ACCOUNTS = """
accounts {
    E { users: [{user: e, password: e}], exports: [{stream: "str.>"}, {service: "svc.*"}] }
    I {
        users: [{user: i, password: i}]
        imports: [
            {stream: {account: E, subject: "str.>"}, prefix: "pre"}
            {service: {account: E, subject: "svc.*"}, to: "ask.*"}
        ]
    }
}
"""
EXPORTER, IMPORTER = {"user": "e", "pass": "e"}, {"user": "i", "pass": "i"}


@pairs
async def test_stream_import_across_route(kinds: Kinds) -> None:
    async with (
        clustered_pair(kinds, config=ACCOUNTS) as (one, other),
        connected_client(one, **EXPORTER) as e,
        connected_client(other, **IMPORTER) as i,
        connected_client(other, **EXPORTER) as e2,
    ):
        await wait_for_delivery(e, e2, "joined")
        await i.subscribe("pre.str.warm", sid="9")
        await i.subscribe("pre.str.a", sid="1")
        await i.subscribe("pre.str.b.>", sid="2")
        await i.subscribe("pre.str.q", sid="3", queue="g")
        await i.subscribe("other.>", sid="4")
        await i.ping_pong()
        await wait_for_delivery(e, i, "str.ready", imported_as="pre.str.ready")
        for subject in ("str.a", "str.b.c", "str.q", "str.z"):
            await e.publish(subject, b"x")
        await e.publish("str.warm", b"end")
        await i.expect(b"MSG pre.str.a 1 1\r\nx\r\nMSG pre.str.b.c 2 1\r\nx\r\nMSG pre.str.q 3 1\r\nx\r\n")
        await i.expect(b"MSG pre.str.warm 9 3\r\nend\r\n")
        await i.send(b"UNSUB 1\r\nUNSUB 2\r\nUNSUB 3\r\n")
        await i.ping_pong()
        await e.publish("str.a", b"x")
        await e.publish("str.warm", b"end")
        await i.expect(b"MSG pre.str.warm 9 3\r\nend\r\n")


@pairs
async def test_service_import_across_route(kinds: Kinds) -> None:
    async with (
        clustered_pair(kinds, config=ACCOUNTS) as (one, other),
        connected_client(one, **IMPORTER) as i,
        connected_client(one, **EXPORTER) as e,
        connected_client(other, headers=True, **EXPORTER) as service,
    ):
        await wait_for_delivery(e, service, "joined")
        await wait_for_delivery(service, e, "joined")
        await service.subscribe("svc.x", sid="1", queue="workers")
        await service.ping_pong()
        await wait_for_delivery(service, e, "ready")
        await i.subscribe("_INBOX.one", sid="7")
        for number in range(3):
            await i.publish("ask.x", b"%d" % number, reply="_INBOX.one")
            request = await service.expect_message()
            assert (request.subject, request.payload) == ("svc.x", b"%d" % number)
            assert request.reply.startswith("_R_.") and b"Nats-Request-Info" in request.header
            await service.publish(request.reply, b"answer %d" % number)
            await i.expect(b"MSG _INBOX.one 7 8\r\nanswer %d\r\n" % number)


LATENCY_CONFIG = ACCOUNTS.replace('{service: "svc.*"}]', '{service: "svc.*", latency: lat.out}]')


@pairs
async def test_remote_service_latency_is_merged_and_reported_once(kinds: Kinds) -> None:
    async with (
        clustered_pair(kinds, config=LATENCY_CONFIG) as (one, other),
        connected_client(one, **IMPORTER) as i,
        connected_client(one, **EXPORTER) as e,
        connected_client(other, headers=True, **EXPORTER) as service,
    ):
        await wait_for_delivery(e, service, "joined")
        await wait_for_delivery(service, e, "joined")
        await service.subscribe("svc.x", sid="1")
        await service.ping_pong()
        await wait_for_delivery(service, e, "ready")
        await e.subscribe("lat.out", sid="3")
        await e.ping_pong()
        await i.subscribe("_INBOX.one", sid="7")
        await i.publish("ask.x", b"x", reply="_INBOX.one")
        request = await service.expect_message()
        await service.publish(request.reply, b"answer")
        await i.expect_message()
        metric = json.loads((await e.expect_message()).payload)
        assert (metric["status"], metric["requestor"]["acc"]) == (200, "I")
        responder = metric["responder"]
        assert (responder["acc"], responder["id"]) == ("E", service.info["client_id"])
        assert responder["server"] == service.info["server_name"]
        assert metric["total"] >= metric["service"] + metric["system"]
        await e.ping_pong()
