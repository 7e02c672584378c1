"""What a hub passes on from one leafnode to others and to routes: messages, queue weights and cluster names."""

import json
from contextlib import AsyncExitStack

import pytest

from tests.kit.gateway_peer import fake_gateway, gateway_config
from tests.kit.leafnode_peer import fake_hub, leaf_peer
from tests.kit.route_peer import route_peer
from tests.kit.servers import ServerKind, running_server, start_server

OURS = ServerKind.NATSFLEET
LISTENER = 'server_name: hub\nleafnodes { listen: "127.0.0.1:-1" }\n'
ACCOUNTS = """
accounts {
  X { users: [{user: x, password: x}], imports: [{ service: { account: Y, subject: help } }] }
  Y { users: [{user: y, password: y}], exports: [{ service: help }] }
  SYS {}
}
no_auth_user: x
system_account: SYS
"""
ORIGINS = {"lnoc": True, "lnocu": True, "ln": True}
WEIGHT_MAX = 999_999_999


@pytest.fixture(scope="module")
def hub():
    server = start_server(OURS, config=LISTENER + ACCOUNTS + 'cluster { name: C, listen: "127.0.0.1:-1" }')
    yield server
    server.stop()


async def send_and_wait(peer, data):
    await peer.send(data)
    return await peer.read_until_pong()


@pytest.mark.parametrize("cluster", ["", "K"])
async def test_isolated_leafnode_gets_no_message_of_another(hub, login, cluster):
    client = await login(hub)
    await client.subscribe("iso.plain")
    async with leaf_peer(hub) as sender, leaf_peer(hub) as isolated, leaf_peer(hub) as ordinary:
        await sender.join("sender", cluster=cluster)
        await isolated.join("isolated", isolate=True)
        await ordinary.join("ordinary")
        await send_and_wait(isolated, b"LS+ iso.plain\r\nLS+ iso.queue g 1000000\r\n")
        await send_and_wait(ordinary, b"LS+ iso.plain\r\nLS+ iso.queue g 1\r\n")
        await sender.send(b"LMSG iso.plain 1\r\n1\r\nLMSG iso.queue | g 1\r\n2\r\n")
        await client.expect(b"MSG iso.plain 1 1\r\n1\r\n")
        assert await ordinary.message() == (b"LMSG iso.plain 1", b"1")
        await client.send(b"PUB iso.plain 1\r\n3\r\n")
        assert await isolated.message() == (b"LMSG iso.plain 1", b"3")
        assert await ordinary.message() == (b"LMSG iso.queue | g 1", b"2")


async def test_isolation_holds_across_a_route(hub):
    async with route_peer(hub) as route, leaf_peer(hub) as isolated:
        await route.join("FAR", **ORIGINS)
        await isolated.join("isolated", isolate=True)
        await send_and_wait(route, b"RS+ X far.out\r\n")
        await send_and_wait(isolated, b"LS+ far.in\r\nLMSG far.out 1\r\n1\r\n")
        assert await route.message() == (b"LMSG _ X far.out 0 1", b"1")
        await route.send(b"LMSG K X far.in 0 1\r\n2\r\nLMSG _ X far.in 0 1\r\n3\r\nRMSG X far.in 1\r\n4\r\n")
        assert await isolated.message() == (b"LMSG far.in 1", b"4")


async def test_isolated_leafnodes_use_an_imported_service(hub):
    async with leaf_peer(hub) as requester, leaf_peer(hub) as service:
        await requester.join("requester", isolate=True)
        await service.join("service", isolate=True, user="y", **{"pass": "y"})
        await send_and_wait(service, b"LS+ help\r\n")
        await requester.send(b"LS+ answer\r\nLMSG help answer 1\r\n?\r\n")
        line, _ = await service.message()
        await service.send(b"LMSG %b 1\r\n!\r\n" % line.split()[2])
        assert await requester.message() == (b"LMSG answer 1", b"!")


async def test_huge_queue_weights_stay_readable_and_add_up(hub):
    """A weight of ten digits would make the peer close its connection, and a lost one would withdraw the group."""
    async with AsyncExitStack() as stack:
        route = await stack.enter_async_context(route_peer(hub))
        await route.join("WEIGHS", **ORIGINS)
        watcher, small, *huge = [await stack.enter_async_context(leaf_peer(hub)) for _ in range(7)]
        await watcher.join("watcher")
        for number, leaf in enumerate((small, *huge)):
            await leaf.join(f"heavy{number}", cluster="K")
            await send_and_wait(leaf, b"LS+ heavy g %d\r\n" % (7 if leaf is small else WEIGHT_MAX))
        for leaf in huge:
            await send_and_wait(leaf, b"LS- heavy g\r\n")
        for peer in (route, watcher):
            lines = [line for line in await peer.read_until_pong() if b" heavy " in line]
            assert all(line.startswith(b"LS+ ") for line in lines), lines
            weights = [int(line.split()[-1]) for line in lines]
            assert (max(weights), weights[-1]) == (WEIGHT_MAX, 7)


async def test_repeated_interest_of_a_route_counts_once(hub):
    async with route_peer(hub) as route, leaf_peer(hub) as leaf:
        await route.join("REPEATS", **ORIGINS)
        await leaf.join("watcher")
        await route.send(b"RS+ X twice\r\nRS+ X twice\r\nRS- X twice\r\n")
        assert [await leaf.interest(b"twice") for _ in range(2)] == [b"LS+ twice", b"LS- twice"]


async def test_interest_of_a_gateway_ends_with_its_connection():
    async with fake_gateway() as other:
        config = LISTENER + ACCOUNTS + gateway_config(remotes={"GB": other.port})
        async with running_server(OURS, config=config) as server, leaf_peer(server) as leaf:
            await leaf.join()
            async with other.accept_and_sync(gateway_iom=True) as gateway:
                await gateway.send(b"RS+ X abroad\r\n")
                assert await leaf.interest(b"abroad") == b"LS+ abroad"
            assert await leaf.interest(b"abroad") == b"LS- abroad"


@pytest.mark.parametrize("cluster", ["a\tb", "a\rb", "a\nb"])
async def test_cluster_name_of_a_leafnode_cannot_split_a_line(hub, cluster):
    async with leaf_peer(hub) as leaf:
        await leaf.send_connect(cluster=cluster)
        assert await leaf.line() == b"-ERR 'cluster name cannot contain spaces'"


@pytest.mark.parametrize("place", ["first", "second"])
async def test_cluster_name_of_a_hub_cannot_split_a_line(place):
    async with fake_hub() as far:
        config = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{far.port}", hub: true }}] }}'
        async with running_server(OURS, config=config):
            if place == "first":
                link = await far.accept()
                await link.send(far.encode_info(cluster="a\r\nb"))
            else:
                link, _ = await far.accept_and_handshake(cluster="a\r\nb")
            assert await link.line() == b"-ERR 'cluster name cannot contain spaces'"


async def test_second_info_before_connect_is_refused(hub):
    async with leaf_peer(hub) as leaf:
        info = b"INFO %b\r\n" % json.dumps({"compression": "off", "remote_account": "Y"}).encode()
        await leaf.send(info * 2)
        assert await leaf.read_until_closed() == [b"-ERR 'Authorization Violation'"]


async def test_denied_import_may_still_be_sent_to_the_hub(login):
    async with fake_hub() as far:
        config = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{far.port}", deny_imports: "_INBOX.>" }}] }}'
        async with running_server(OURS, config=config) as server:
            link, _ = await far.accept_and_handshake()
            await send_and_wait(link, b"LS+ _INBOX.hub.*\r\n")
            await (await login(server)).publish("_INBOX.hub.1", b"!")
            assert await link.message() == (b"LMSG _INBOX.hub.1 1", b"!")
