"""A site of several servers enrols under one name, and each of its servers has a key and a link of its own."""

from __future__ import annotations

from contextlib import AsyncExitStack

import trio
from msgspec.structs import replace

from natsfleet.tools.edge.join_token import decode_token, encode_token
from tests.kit.console import problems, until_problem
from tests.kit.deployments import Deployment
from tests.kit.edge_hub import Device, EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client, try_publish, try_request
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client

SERVERS = ("a", "b", "c")
REFUSED = "Authorization Violation"
REVOKED = f"{REFUSED}: the site has been revoked"


async def add_plant(hub: EdgeHub, *flags: str) -> dict[str, str]:
    """Return the token of each server."""
    servers = ",".join(f"{name}={address}" for name, address in hub.fleet.addresses(*SERVERS).items())
    added = await hub.add("plant", "--servers", servers, *flags)
    return {each["name"]: each["token"] for each in added["servers"]}


async def store_event(site: JetStreamClient, text: str) -> None:
    await eventually(lambda: try_publish(site, "events.plant.door", text), within_s=30)


async def wait_for_replicas(site: JetStreamClient, stream: str) -> str:
    """Wait until all servers have the stream, and return its leader."""

    async def find_leader() -> str | None:
        cluster = (await site.try_api(f"STREAM.INFO.{stream}", within_s=1)).get("cluster", {})
        is_complete = [each["current"] for each in cluster.get("replicas", ())] == [True, True]
        return cluster.get("leader") if is_complete else None

    return await eventually(find_leader, within_s=30, what=f"the replicas of {stream}")


async def test_site_stores_and_forwards_through_the_loss_of_a_server(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, tls=True)
    async with trio.open_nursery() as nursery:
        for name, token in (await add_plant(hub)).items():
            nursery.start_soon(lambda name=name, token=token: hub.join(token, directory=name))
    for name in SERVERS:
        hub.start_site(name)
    await hub.until_state("plant", "connected")
    (row,) = (await hub.run("list"))["sites"]
    assert (row["name"], row["node"]) == ("plant", "a:n1,b:n1,c:n1")
    assert [each["name"] for each in (await hub.run("status", "plant"))["servers"]] == list(SERVERS)

    async with AsyncExitStack() as stack:
        center = await stack.enter_async_context(jetstream_client(fleet["n1"]))
        sites = {name: await stack.enter_async_context(jetstream_client(fleet[name])) for name in SERVERS}
        await wait_for_replicas(sites["a"], "KV_settings")
        leader = await wait_for_replicas(sites["a"], "EVENTS")
        for name, site in sites.items():
            await store_event(site, name)
        await center.wait_for_messages("EVENTS_plant", 3)
        await center.publish("$KV.settings.colour", b"blue")
        await sites["a"].wait_for_messages("KV_settings", 1)
        assert (await center.try_api("STREAM.INFO.EVENTS", domain="plant"))["state"]["messages"] == 3

        await center.create_stream("PAYROLL")
        answer = await try_request(sites["b"], "$JS.hub.API.STREAM.DELETE.PAYROLL")
        assert (answer is None or not answer.payload) and await center.state("PAYROLL")

        # The hub is away while the site loses the leader of its stream.
        await store_event(sites[leader], "before")
        await center.wait_for_messages("EVENTS_plant", 4)
        fleet.kill("n1")
        await store_event(sites[leader], "unsent")
        fleet.kill(leader)
        survivor = next(name for name in SERVERS if name != leader)
        await store_event(sites[survivor], "after")
        fleet.restart("n1")
        center = await stack.enter_async_context(jetstream_client(fleet["n1"]))
        await center.wait_for_messages("EVENTS_plant", 6)
        await center.publish("$KV.settings.size", b"large")
        await sites[survivor].wait_for_messages("KV_settings", 2)

    await hub.until_state("plant", "degraded")
    assert "has no route to" in (await until_problem(fleet["n1"], "SiteUnhealthy"))["cause"]
    assert await problems(fleet["n1"], "LeafnodeMissing") == []
    assert "Two leafnodes" not in fleet["n1"].log_text()

    await hub.run("revoke", "plant")
    for name in set(SERVERS) - {leader}:
        await eventually(lambda name=name: REVOKED in fleet[name].log_text())


async def test_server_without_a_link_hands_its_streams_over(fleet: Deployment) -> None:
    hub = await EdgeHub(fleet, nodes=3).wait_ready()
    node_of = dict(zip(SERVERS, hub.names, strict=True))
    for name, text in (await add_plant(hub)).items():
        token = decode_token(text)
        one_node = replace(token.hub, urls=[f"nats://{hub.listeners[node_of[name]]}"])
        await hub.join(encode_token(replace(token, hub=one_node)), directory=name)
        hub.start_site(name)
    await hub.until_state("plant", "connected")
    assert [row["node"] for row in (await hub.run("list"))["sites"]] == ["a:n1,b:n2,c:n3"]
    async with jetstream_client(fleet["a"]) as site:
        lost = node_of[await wait_for_replicas(site, "EVENTS")]
        async with jetstream_client(fleet[next(name for name in hub.names if name != lost)]) as center:
            await store_event(site, "before")
            await center.wait_for_messages("EVENTS_plant", 1)
            fleet.kill(lost)
            await store_event(site, "after")
            await center.wait_for_messages("EVENTS_plant", 2)


async def test_live_messages_and_requests_cross_the_link_of_each_server_once(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    for name, token in (await add_plant(hub)).items():
        await hub.join(token, directory=name)
        hub.start_site(name)
    await hub.until_state("plant", "connected")
    async with AsyncExitStack() as stack:
        office = await (await stack.enter_async_context(raw_client(fleet["n1"]))).connect()
        await office.subscribe("sites.plant.office")
        for name in SERVERS:
            till = await (await stack.enter_async_context(raw_client(fleet[name]))).connect()
            await till.subscribe(f"answers.{name}")

            async def is_advertised(name: str = name) -> bool:
                return "sites.plant.office" in (await get(fleet[name], "/leafz?subs=1")).text

            await eventually(is_advertised)
            for text in (b"first", b"second"):
                await till.send(b"PUB sites.plant.office answers.%b %d\r\n%b\r\n" % (name.encode(), len(text), text))
                request = await office.expect_message()
                await office.publish(request.reply, request.payload)
                assert (await till.expect_message()).payload == text

        # A site may answer only on the link that a request came by, whichever of its servers has the stream.
        center, site = [await stack.enter_async_context(jetstream_client(fleet[name])) for name in ("n1", "a")]
        await wait_for_replicas(site, "EVENTS")
        await store_event(site, "first")
        for number in range(8):
            consumer = {"stream_name": "EVENTS", "config": {"durable_name": f"c{number}", "ack_policy": "explicit"}}
            for call, body in {
                "STREAM.NAMES": {},
                "STREAM.INFO.EVENTS": {},
                "STREAM.MSG.GET.EVENTS": {"seq": 1},
                f"CONSUMER.CREATE.EVENTS.c{number}": consumer,
                f"CONSUMER.INFO.EVENTS.c{number}": {},
            }.items():
                response = await center.try_api(call, domain="plant", **body)
                assert response and "error" not in response, call


async def test_tokens_admit_one_device_for_each_server_until_the_site_is_replaced(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    tokens, node = await add_plant(hub), fleet["n1"]
    devices = {name: Device(token) for name, token in tokens.items()}
    assert [await devices[name].try_login(node) for name in ("a", "b")] == ["", ""]
    assert await Device(tokens["a"]).try_login(node) == f"{REFUSED}: another device has used the join token"
    assert await devices["a"].try_login(node, name="b", **{"pass": ""}) == REFUSED
    for name in ("d", "plant"):
        assert "without a server of this name" in await devices["c"].try_login(node, name=name)
    assert await devices["c"].try_login(node, **{"pass": ""}) == REFUSED
    assert await devices["c"].try_login(node) == ""

    async with devices["b"].connect(node) as peer:
        renewed = await add_plant(hub, "--replace")
        while not (line := await peer.line()).startswith(b"-ERR"):
            pass
        assert REVOKED.encode() in line
    assert {await device.try_login(node) for device in devices.values()} == {REFUSED}
    assert Device(renewed["a"]).token.cluster.password != devices["a"].token.cluster.password
    await hub.join(renewed["a"], directory="a")
    assert "belongs to the server a" in (await hub.join(renewed["b"], directory="a", fails=True))["error"]
    assert "cannot have the name of the site" in (await hub.add("a", "--servers=a=h:1,b=h:2", fails=True))["error"]
