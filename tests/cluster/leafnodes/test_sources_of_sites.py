"""The sources of a site wait without requests while it is away, resume when it returns, and send little when idle."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest
import trio

from natsfleet.shared.wire.copy_requests import PROBE_BODY
from tests.cluster.leafnodes.test_hub_cluster import start_cluster
from tests.kit.deployments import Deployment, deployment
from tests.kit.eventually import consistently, eventually, pace
from tests.kit.fault_proxy import BlockedDirection, fault_proxy_to
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind

RESUME_S = 2
SOURCE = {"name": "EVENTS", "external": {"api": "$JS.shop.API"}}
IMPORTING = """
accounts {
  SITES {
    users: [{user: site, password: site}]
    exports: [{service: "$JS.shop.API.>", response_type: stream}, {service: "$JS.FC.>"}, {stream: "copy.>"}]
  }
  APP {
    jetstream: enabled, users: [{user: app, password: app}]
    imports: [
      {service: {account: SITES, subject: "$JS.shop.API.>"}, to: "SHOP.>"}
      {service: {account: SITES, subject: "$JS.FC.>"}}
      {stream: {account: SITES, subject: "copy.>"}}
    ]
  }
}
"""


def listener(port: int) -> str:
    return f'leafnodes {{ listen: "127.0.0.1:{port}", no_advertise: true }}\n'


def site_config(fleet: Deployment, *ports: int, store: str = "shop", login: str = "", pings: str = "") -> str:
    urls = ", ".join(f'"nats://{login}127.0.0.1:{port}"' for port in ports)
    remotes = f"leafnodes {{ remotes: [{{ urls: [{urls}], no_randomize: true }}]\n{pings} }}\n"
    return fleet.jetstream(store, "domain: shop") + remotes


async def fill_store(fleet: Deployment, store: str) -> None:
    """Store one event while the site has no hub."""
    fleet.start("shop", fleet.jetstream(store, "domain: shop"))
    async with jetstream_client(fleet["shop"]) as shop:
        await shop.create_stream("EVENTS")
        await shop.publish("EVENTS.a")
    fleet.kill("shop")


async def count_leafnodes(server: Server) -> int:
    return int((await get(server, "/leafz")).json()["leafnodes"])


async def describe_source(js: JetStreamClient) -> dict[str, int]:
    return dict((await js.api("STREAM.INFO.ALL"))["sources"][0])


@pytest.mark.parametrize("is_imported", [False, True], ids=["same account", "imported API"])
async def test_source_resumes_as_soon_as_its_site_is_back(fleet: Deployment, is_imported: bool) -> None:
    (port,) = free_ports(1)
    hub_config = IMPORTING * is_imported + fleet.jetstream("hub", "domain: hub") + listener(port)
    fleet.start("hub", hub_config, monitoring=True)
    source = {"name": "EVENTS", "external": {"api": "SHOP", "deliver": "copy"}} if is_imported else SOURCE
    for store in ("first", "second"):
        await fill_store(fleet, store)

    async def is_connected() -> bool:
        return await count_leafnodes(fleet["hub"]) == 1

    async with jetstream_client(fleet["hub"], "app" * is_imported) as hub:
        await hub.create_stream("ALL", sources=[source])
        # With another store, the site lacks the consumer, as it does after an outage of more than 10 s.
        for count, store in enumerate(("first", "second"), 1):
            fleet.start("shop", site_config(fleet, port, store=store, login="site:site@" * is_imported))
            fleet["shop"].wait_ready()
            await eventually(is_connected)
            await hub.wait_for_messages("ALL", count, within_s=RESUME_S)


async def test_both_directions_resume_while_another_node_still_has_the_dead_connection(fleet: Deployment) -> None:
    ports = dict(zip(("n1", "n2"), free_ports(2), strict=True))
    configs = {name: fleet.jetstream(name, "domain: hub") + listener(port) for name, port in ports.items()}
    start_cluster(fleet, "hub", configs)
    async with fault_proxy_to(ports["n1"]) as cable, jetstream_client(fleet["n1"]) as hub:
        await hub.create_stream_when_ready("ALL", sources=[SOURCE])
        await hub.create_stream("SETTINGS")
        fleet.start("shop", site_config(fleet, cable.port, ports["n2"], pings='ping_interval: "500ms"'))
        async with jetstream_client(fleet["shop"]) as shop:
            await shop.create_stream("EVENTS")
            await shop.api(
                "STREAM.CREATE.COPY", name="COPY", mirror={"name": "SETTINGS", "external": {"api": "$JS.hub.API"}}
            )
            for count in (1, 2):
                await shop.publish("EVENTS.a")
                await hub.publish("SETTINGS.a")
                if count == 2:
                    await eventually(lambda: count_leafnodes(fleet["n2"]), within_s=20)
                await hub.wait_for_messages("ALL", count, within_s=RESUME_S if count == 2 else 30)
                await shop.wait_for_messages("COPY", count, within_s=RESUME_S if count == 2 else 30)
                cable.block(BlockedDirection.BOTH)
        assert await count_leafnodes(fleet["n1"]) == 1


async def test_absent_site_is_not_polled(fleet: Deployment) -> None:
    """The observer's subscription, which begins with a wildcard, does not count as a site."""
    (port,) = free_ports(1)
    await fill_store(fleet, "shop")
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port), monitoring=True)
    async with jetstream_client(fleet["hub"]) as hub, raw_client(fleet["hub"]) as observer:
        await (await observer.connect(headers=True)).subscribe("*.shop.>")
        await hub.create_stream("ALL", sources=[SOURCE])
        await pace(4, why="a source that polls sends its third request after 3 s")
        await observer.send(b"PUB the.shop.end 0\r\n\r\n")
        subjects = [""]
        while subjects[-1] != "the.shop.end":
            subjects.append((await observer.expect_message()).subject)
        assert sum(subject.startswith("$JS.shop.API.") for subject in subjects) == 1
        fleet.start("shop", site_config(fleet, port))
        await eventually(lambda: count_leafnodes(fleet["hub"]))
        await hub.wait_for_messages("ALL", 1, within_s=RESUME_S)


async def test_origin_that_the_router_does_not_recognize_is_asked_again_soon(fleet: Deployment) -> None:
    """This API is a queue subscription. Once it has answered, an error must not count as the absence of a site."""
    fleet.start("hub", fleet.jetstream("hub", "domain: hub"))
    refusal = b'{"error":{"code":503,"err_code":10008,"description":"unavailable"}}'
    async with jetstream_client(fleet["hub"]) as hub, raw_client(fleet["hub"]) as relay:
        await (await relay.connect(headers=True)).subscribe("$JS.shop.API.CONSUMER.CREATE.>", queue="relays")
        await hub.create_stream("ALL", sources=[SOURCE])
        with trio.fail_after(10):
            for _ in range(3):
                await relay.publish((await relay.expect_message()).reply, refusal)


@pytest.mark.mixed
@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
async def test_idle_site_sends_few_heartbeats(fleet: Deployment, tmp_path: Path, kind: ServerKind) -> None:
    """The protocol fixes the heartbeat of a work queue at one second. Its source must still be accepted."""
    (port,) = free_ports(1)
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port), monitoring=True)
    with deployment(kind, tmp_path) as sites:
        sites.start("shop", site_config(sites, port))
        async with jetstream_client(fleet["hub"]) as hub, jetstream_client(sites["shop"]) as shop:
            for name, retention in (("EVENTS", "limits"), ("JOBS", "workqueue")):
                await shop.create_stream(name, retention=retention)
                await shop.publish(f"{name}.a")
            await hub.create_stream("ALL", sources=[SOURCE])
            await hub.wait_for_messages("ALL", 1)

            async def count_received() -> int:
                return int((await get(fleet["hub"], "/leafz")).json()["leafs"][0]["in_msgs"])

            async def is_quiet() -> bool:
                return await count_received() <= before + 1

            before = await count_received()
            await consistently(is_quiet, for_s=3.5)
            await hub.create_stream("WORK", sources=[SOURCE | {"name": "JOBS"}])
            await hub.wait_for_messages("WORK", 1, within_s=5)


@pytest.mark.mixed
@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
async def test_probe_is_answered_and_leaves_the_consumer_alone(tmp_path: Path, kind: ServerKind) -> None:
    with deployment(kind, tmp_path) as sites:
        sites.start("shop", sites.jetstream("shop"))
        async with jetstream_client(sites["shop"]) as shop:
            await shop.create_stream("EVENTS")
            await shop.publish("EVENTS.a")
            config = {"durable_name": "C", "ack_policy": "explicit"}
            await shop.api("CONSUMER.CREATE.EVENTS.C", stream_name="EVENTS", config=config)
            await shop.send("$JS.API.CONSUMER.MSG.NEXT.EVENTS.C", b"")
            await shop.client.expect_message()
            for action in ("CREATE", "RESET"):
                response = await shop.request(f"$JS.API.CONSUMER.{action}.EVENTS.C", PROBE_BODY)
                assert response.json()["error"]["code"] == 400
            assert (await shop.api("CONSUMER.INFO.EVENTS.C"))["num_ack_pending"] == 1


@pytest.mark.long
async def test_shipped_hub_notices_a_silent_site_and_its_return(fleet: Deployment) -> None:
    shipped = (Path(__file__).parents[3] / "deploy/cluster/leafnode-listener.conf").read_text()
    pings = "\n".join(re.findall(r"^ping_.*", shipped, re.MULTILINE))
    (port,) = free_ports(1)
    config = fleet.jetstream("hub", "domain: hub") + listener(port).replace("}", f"\n{pings}\n}}")
    fleet.start("hub", config, monitoring=True)
    async with fault_proxy_to(port) as cable, jetstream_client(fleet["hub"]) as hub:
        fleet.start("shop", site_config(fleet, cable.port, pings='ping_interval: "10s", ping_max: 3'))
        async with jetstream_client(fleet["shop"]) as shop:
            await shop.create_stream("EVENTS")
            await shop.publish("EVENTS.a")
        await hub.create_stream("ALL", sources=[SOURCE])
        await hub.wait_for_messages("ALL", 1)

        async def is_missed() -> bool:
            return not await count_leafnodes(fleet["hub"])

        async def is_active() -> bool:
            source = await describe_source(hub)
            return "error" not in source and source["active"] < RESUME_S * 1e9

        cable.block(BlockedDirection.BOTH)
        cut_s = trio.current_time()
        await eventually(is_missed, within_s=40)
        print(f"noticed after {trio.current_time() - cut_s:.1f} s")
        cable.unblock(blackhole_existing=True)
        await eventually(lambda: count_leafnodes(fleet["hub"]), within_s=30)
        await eventually(is_active, within_s=RESUME_S)


async def test_two_sites_that_take_turns_under_one_name_are_each_copied_once(fleet: Deployment) -> None:
    """In the fourth turn the site has nothing new, so no copied message records which site the source follows."""
    (port,) = free_ports(1)
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port), monitoring=True)
    for store in ("first", "second"):
        await fill_store(fleet, store)
    turns = [("first", 3, 4), ("second", 0, 5), ("first", 1, 6), ("second", 0, 6), ("first", 1, 7), ("second", 2, 9)]
    async with jetstream_client(fleet["hub"]) as hub:
        await hub.create_stream("ALL", sources=[SOURCE])
        for turn, (store, new, total) in enumerate(turns):
            fleet.start("shop", site_config(fleet, port, store=store))
            async with jetstream_client(fleet["shop"]) as shop:
                for _ in range(new):
                    await shop.publish("EVENTS.a")
                await eventually(lambda count=turn - 1: fleet["hub"].log_text().count("two origins") >= count)
                await hub.wait_for_messages("ALL", total)
            fleet.kill("shop")
        assert (await hub.api("STREAM.INFO.ALL"))["state"]["messages"] == 9


async def test_sites_that_take_turns_are_each_copied_once_although_the_hub_restarts(fleet: Deployment) -> None:
    """In the third turn the site has nothing new, so the hub restarts at a position that no copied message names."""
    (port,) = free_ports(1)
    fleet.start("hub", hub_config := fleet.jetstream("hub", "domain: hub") + listener(port))
    for store in ("first", "second"):
        await fill_store(fleet, store)
    async with jetstream_client(fleet["hub"]) as hub:
        await hub.create_stream("ALL", sources=[SOURCE])
    for turn, (store, new, total) in enumerate([("first", 3, 4), ("second", 0, 5), ("first", 0, 5), ("second", 1, 6)]):
        fleet.start("shop", site_config(fleet, port, store=store))
        async with jetstream_client(fleet["shop"]) as shop, jetstream_client(fleet["hub"]) as hub:
            for _ in range(new):
                await shop.publish("EVENTS.a")
            if turn >= 2:
                await eventually(lambda: "two origins" in fleet["hub"].log_text(), within_s=20)
            await hub.wait_for_messages("ALL", total)
        fleet.kill("shop")
        fleet.kill("hub")
        fleet.start("hub", hub_config)


async def test_site_that_returns_to_its_name_without_its_tail_has_its_new_messages_copied(fleet: Deployment) -> None:
    (port,) = free_ports(1)
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port))
    for store in ("first", "second"):
        await fill_store(fleet, store)
    shutil.copytree(fleet.folder / "first", fleet.folder / "backup")
    async with jetstream_client(fleet["hub"]) as hub:
        await hub.create_stream("ALL", sources=[SOURCE])
        for store, new, total in (("first", 3, 4), ("second", 0, 5), ("first", 2, 7)):
            if store == "second":
                shutil.rmtree(fleet.folder / "first")
                (fleet.folder / "backup").rename(fleet.folder / "first")
            fleet.start("shop", site_config(fleet, port, store=store))
            async with jetstream_client(fleet["shop"]) as shop:
                for _ in range(new):
                    await shop.publish("EVENTS.a")
                await hub.wait_for_messages("ALL", total, within_s=15)
            fleet.kill("shop")


async def test_source_keeps_its_position_when_its_deliver_prefix_changes(fleet: Deployment) -> None:
    (port,) = free_ports(1)
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port))
    await fill_store(fleet, "shop")
    fleet.start("shop", site_config(fleet, port))
    async with jetstream_client(fleet["hub"]) as center, jetstream_client(fleet["shop"]) as shop:
        await center.api("STREAM.CREATE.ALL", name="ALL", sources=[SOURCE])
        await center.wait_for_messages("ALL", 1)
        for count, deliver in enumerate(("copy", ""), 2):
            source = {"name": "EVENTS", "external": {"api": "$JS.shop.API", "deliver": deliver}}
            await center.api("STREAM.UPDATE.ALL", name="ALL", sources=[source])
            await shop.publish(f"EVENTS.{count}")

            async def has_newest(count: int = count) -> bool:
                return "message" in await center.api_unchecked("STREAM.MSG.GET.ALL", last_by_subj=f"EVENTS.{count}")

            await eventually(has_newest, within_s=30)
            assert (await center.state("ALL"))["messages"] == count
