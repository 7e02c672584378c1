"""Accounts across gateways: imports, the system account, and accounts added by a reload."""

from __future__ import annotations

import signal

import pytest

from tests.cluster.gateways.test_gateways import CLIENT_OPTIONS, single_server_clusters
from tests.kit.clusters import PAIRS, connected_client, pair_name
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerKind
from tests.kit.superclusters import read_until_pong, wait_for_full_mesh

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
IMPORTS = """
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
SYSTEM = (
    "accounts { $SYS { users: [{user: s, password: s}] }, X { users: [{user: x, password: x}] } }\nno_auth_user: x\n"
)
EXPORTER = {"user": "e", "pass": "e", "headers": True}
IMPORTER = {"user": "i", "pass": "i", "headers": True, "no_responders": True}


@pairs
async def test_service_import_across_gateway(kinds: Kinds) -> None:
    async with single_server_clusters(*kinds, config=IMPORTS) as (seed, joiner):
        for local, remote in ((seed, joiner), (joiner, seed)):
            async with connected_client(local, **EXPORTER) as probe, connected_client(remote, **EXPORTER) as service:
                await wait_for_full_mesh([probe, service])
                await service.subscribe("svc.a", sid="1")
                await wait_for_full_mesh([probe, service])
                async with connected_client(local, **IMPORTER) as requester:
                    for number in range(2):
                        await requester.send(b"SUB in.%d 5\r\nPUB ask.a in.%d 1\r\n?\r\n" % (number, number))
                        match = await service.expect_match(rb"HMSG svc\.a 1 (\S+) .*\?\r\n")
                        await service.send(b"PUB %s 1\r\n!\r\n" % match[1])
                        await requester.expect(b"MSG in.%d 5 1\r\n!\r\n" % number)
                        await requester.send(b"UNSUB 5\r\n")


@pairs
async def test_stream_import_across_gateway(kinds: Kinds) -> None:
    async with single_server_clusters(*kinds, config=IMPORTS) as (seed, joiner):
        for local, remote in ((seed, joiner), (joiner, seed)):
            async with (
                connected_client(local, **EXPORTER) as probe,
                connected_client(remote, **EXPORTER) as publisher,
                connected_client(local, **IMPORTER) as subscriber,
            ):
                await subscriber.subscribe("pre.str.a", sid="1")
                await subscriber.ping_pong()
                await wait_for_full_mesh([probe, publisher])
                await publisher.publish("str.a", b"x", reply="re.ply")
                await subscriber.expect(b"MSG pre.str.a 1 re.ply 1\r\nx\r\n")


@pairs
async def test_system_ping_reaches_all_clusters(kinds: Kinds) -> None:
    system = {"user": "s", "pass": "s"}
    async with (
        single_server_clusters(*kinds, config=SYSTEM) as (seed, joiner),
        connected_client(seed, **system) as one,
        connected_client(joiner, **system) as other,
    ):
        await wait_for_full_mesh([one, other])
        assert await ping_servers(one, "_INBOX.one") == await ping_servers(other, "_INBOX.other")


async def ping_servers(client: RawClient, inbox: str) -> set[bytes]:
    """Return the IDs of the two servers that answer a system PING.

    `inbox` must be unique because replies can be late.
    """
    seen: set[bytes] = set()
    await client.subscribe(inbox, sid="7")

    async def both_answered() -> bool:
        await client.send(f"PUB $SYS.REQ.SERVER.PING {inbox} 0\r\n\r\n".encode())
        seen.update(item.partition(b'"id":"')[2][:56] for item in await read_until_pong(client))
        return len(seen) == 2

    await eventually(both_answered)
    await client.send(b"UNSUB 7\r\n")
    await read_until_pong(client)
    return seen


@pairs
async def test_account_added_by_reload_crosses_gateway(kinds: Kinds) -> None:
    before = "accounts { X { users: [{user: x, password: x}] } }\n"
    after = "accounts { X { users: [{user: x, password: x}] }, Y { users: [{user: y, password: y}] } }\n"
    user = {"user": "y", "pass": "y"} | CLIENT_OPTIONS
    async with single_server_clusters(*kinds, config=before) as servers:
        for server in servers:
            await reload(server, before, after)
        async with connected_client(servers[0], **user) as one, connected_client(servers[1], **user) as other:
            await wait_for_full_mesh([one, other])


@pairs
async def test_interest_in_unknown_account_is_retained(kinds: Kinds) -> None:
    before = "accounts { X { users: [{user: x, password: x}] } }\n"
    after = "accounts { X { users: [{user: x, password: x}] }, Y { users: [{user: y, password: y}] } }\n"
    user = {"user": "y", "pass": "y"} | CLIENT_OPTIONS
    async with single_server_clusters(*kinds, config=before) as servers:
        first, last = servers
        old = {"user": "x", "pass": "x"}
        async with connected_client(first, **old) as one, connected_client(last, **old) as other:
            await wait_for_full_mesh([one, other])
        await reload(first, before, after)
        async with connected_client(first, **user) as early:
            await early.subscribe("early", sid="1")
            # All accounts share the gateway connection, so this also waits for the interest in Y.
            async with connected_client(first, **old) as one, connected_client(last, **old) as other:
                await wait_for_full_mesh([one, other])
            await reload(last, before, after)
            async with connected_client(last, **user) as late:
                await late.publish("early", b"x")
                await early.expect(b"MSG early 1 1\r\nx\r\n")


async def reload(server: Server, before: str, after: str) -> None:
    """Replace `before` with `after` in the configuration, reload, and wait until user y can connect."""
    server.write_config(server.config_path.read_text().replace(before, after))
    server.signal(signal.SIGHUP)

    async def can_connect() -> bool:
        async with raw_client(server) as client:
            await client.send_connect(user="y", verbose=False, **{"pass": "y"})
            await client.send(b"PING\r\n")
            return await client.next_item() == b"PONG\r\n"

    await eventually(can_connect)


@pairs
async def test_service_latency_is_merged_across_gateway(kinds: Kinds) -> None:
    config = IMPORTS.replace('{service: "svc.*"}]', '{service: "svc.*", latency: metrics}]')
    async with (
        single_server_clusters(*kinds, config=config) as (local, remote),
        connected_client(local, **EXPORTER) as probe,
        connected_client(remote, **EXPORTER) as service,
        connected_client(local, **IMPORTER) as requester,
    ):
        await service.subscribe("svc.a", sid="1")
        await wait_for_full_mesh([probe, service])
        await probe.subscribe("metrics", sid="2")
        await requester.subscribe("_INBOX.one")
        await requester.publish("ask.a", reply="_INBOX.one")
        await service.publish((await service.expect_message()).reply, b"answer")
        assert (await requester.expect_message()).payload == b"answer"
        assert (await probe.expect_message()).json()["responder"]["server"] == service.info["server_name"]
