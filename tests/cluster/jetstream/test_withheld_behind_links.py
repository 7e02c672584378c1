"""A delivery that permissions keep from all its subscribers does not count, whatever links lie between."""

from contextlib import AsyncExitStack, asynccontextmanager

from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.eventually import pace
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import JETSTREAM, jetstream_client
from tests.kit.leafnode_peer import leaf_port
from tests.kit.servers import ServerKind, running_server

USERS = """
accounts { APP { jetstream: enabled, users: [
    { user: app, password: app }
    { user: limited, password: limited, permissions { subscribe { deny: "S.secret" } } }
] }, SYS {} }
system_account: SYS
no_auth_user: app
"""
LISTENER = 'leafnodes { listen: "127.0.0.1:-1" }\n'
LIMITED = {"user": "limited", "pass": "limited"}


@asynccontextmanager
async def start_servers():
    """The stream is on `home`. A gateway leads to `remote`, and `leaf` is a leafnode of that one."""
    async with AsyncExitStack() as stack:

        async def start(config):
            return await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=config + USERS))

        home = await start(JETSTREAM + gateway_config(name="A"))
        remote = await start(LISTENER + gateway_config(name="B", remotes={"A": await gateway_port(home)}))
        url = f"nats://app:app@127.0.0.1:{leaf_port(remote)}"
        leaf = await start(f'leafnodes {{ remotes: [{{ url: "{url}", account: APP }}] }}')
        yield home, remote, leaf


@asynccontextmanager
async def subscriber(server, home, subscription, **login):
    """Yield a client whose subscription `home` knows of, and which can reach `home`."""
    async with connected_client(server, **login) as client, connected_client(home) as prober:
        # A deny entry applies to the deliveries of a connection once a wildcard subscription overlaps it.
        await client.send(b"SUB S.* 10\r\nSUB %b 11\r\n" % subscription.encode())
        await wait_for_delivery(prober, client, "probe.out")
        await wait_for_delivery(client, prober, "probe.back")
        yield client


async def check_return(js, home, name, denied, **config):
    """`denied` has the server and the subscription of each client that may not have the message."""
    async with AsyncExitStack() as stack:
        for server, subscription in denied:
            await stack.enter_async_context(subscriber(server, home, subscription, **LIMITED))
        await js.create_consumer("S", name, deliver_subject=f"{name}.push", ack_policy="none", **config)
        await pace(0.2, why="the consumer delivers")
        async with connected_client(home) as allowed:
            await allowed.subscribe(f"{name}.push", queue=config.get("deliver_group", ""))
            assert (await allowed.expect_message()).payload == b"secret", name
    await js.api(f"CONSUMER.DELETE.S.{name}")


async def test_delivery_is_returned_only_if_all_servers_withhold_it():
    async with start_servers() as (home, remote, leaf), jetstream_client(home) as js:
        await js.create_stream_when_ready("S")
        await js.publish("S.secret", b"secret")
        await check_return(js, home, "all", [(server, "all.push") for server in (home, remote, leaf)])
        await check_return(js, home, "wide", [(leaf, "wide.>")])
        await check_return(js, home, "group", [(remote, "group.push"), (leaf, "group.push q")], deliver_group="q")

        async with (
            subscriber(leaf, home, "push", **LIMITED),
            subscriber(remote, home, "push") as allowed,
        ):
            await js.create_consumer("S", "mixed", deliver_subject="push", ack_policy="none")
            assert (await allowed.expect_message()).payload == b"secret"
            await pace(1.3, why="a returned delivery would be repeated after a second")
            await allowed.ping_pong()
