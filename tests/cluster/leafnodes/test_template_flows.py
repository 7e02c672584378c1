"""One template merges the sites' streams, sends files and commands down, and reaches the streams that exist."""

from __future__ import annotations

import hashlib
import random
from typing import Any

from tests.kit.console import problems, until_problem
from tests.kit.dead_letters import read_payloads, read_stream
from tests.kit.deployments import Deployment
from tests.kit.edge_hub import EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool

DAY_NS = 86_400 * 10**9
SALES = 'streams { SALES { subjects: ["sales.{{site()}}.>"], hub { into: SALES, num_replicas: REPLICAS, MORE } } }'
COMMANDS = "groups { north {}, south {} }\ncommands {}"


async def read_config(js: JetStreamClient, stream: str) -> dict[str, Any]:
    return (await js.try_api(f"STREAM.INFO.{stream}")).get("config", {})


async def until_field(js: JetStreamClient, stream: str, field: str, value: object) -> None:
    async def has_value() -> bool:
        return (await read_config(js, stream)).get(field) == value

    await eventually(has_value, within_s=30, what=f"{field} of {stream} to be {value}")


async def until_sources(js: JetStreamClient, stream: str, names: set[str]) -> None:
    async def has_sources() -> bool:
        return {each["name"] for each in (await read_config(js, stream)).get("sources", ())} == names

    await eventually(has_sources, within_s=30, what=f"the sources of {stream}")


async def until_commands(hub: EdgeHub, site: str, expected: list[bytes]) -> None:
    """Also wait until the hub knows that the site has them."""
    async with jetstream_client(hub.fleet[site]) as shop, jetstream_client(hub.fleet["n1"]) as center:
        await shop.wait_for_messages("COMMANDS", len(expected))
        assert await read_payloads(shop, "COMMANDS") == expected

        async def is_confirmed() -> bool:
            info = await center.api(f"CONSUMER.INFO.COMMANDS.SITE_{site}")
            return info["num_pending"] == info["num_ack_pending"] == 0

        await eventually(is_confirmed, within_s=30)


async def test_merged_stream_has_each_sale_once_and_a_full_site_stops_no_other(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, edge=SALES.replace("MORE", "max_msgs: 3"))
    east = await hub.enrol("east")
    async with jetstream_client(fleet["n1"]) as center:
        async with jetstream_client(east) as shop:
            for number in range(5):
                await shop.publish("sales.east.till", b"east %d" % number, f"Nats-Msg-Id: {number}")
        await center.wait_for_messages("SALES", 3)
        async with jetstream_client(await hub.enrol("west")) as shop:
            await shop.api("STREAM.UPDATE.SALES", **await read_config(shop, "SALES") | {"subjects": ["sales.>"]})
            assert (await shop.publish("sales.east.till", b"from west"))["seq"] == 1
            await shop.publish("sales.west.till", b"west 0", "Nats-Msg-Id: 0")
        await center.wait_for_messages("SALES", 4)
        hub.reload(SALES.replace("MORE", "max_msgs: 10"))
        await center.wait_for_messages("SALES", 6)
        stored = [(each.subject, each.payload) for each in await read_stream(center, "SALES")]
    of_east = [("sales.east.till", b"east %d" % number) for number in range(5)]
    assert stored == [*of_east[:3], ("sales.west.till", b"west 0"), *of_east[3:]]


async def test_sites_that_are_added_at_different_nodes_all_go_into_the_merged_stream(fleet: Deployment) -> None:
    hub = await EdgeHub(fleet, nodes=3, edge=SALES.replace("MORE", "max_age: 1d")).wait_ready()
    for node in hub.names:
        await hub.run("add", f"at_{node}", "--no-tls", "--hub", hub.listeners[node], node=node)
    async with jetstream_client(fleet["n2"]) as center:
        await until_sources(center, "SALES", {f"SALES_at_{node}" for node in hub.names})
        assert (await read_config(center, "SALES"))["num_replicas"] == 3

        longer = SALES.replace("MORE", "max_age: 2d")
        fleet.reload("n1", f"server_name: n1\n{hub.format_config('n1', longer)}")
        assert "same edge block" in (await until_problem(fleet["n1"], "DeclarationNotApplied"))["cause"]
        assert (await read_config(center, "SALES_at_n1"))["max_age"] == DAY_NS
        hub.reload(longer)
        for stream in ("SALES", "SALES_at_n1", "SALES_at_n3"):
            await until_field(center, stream, "max_age", 2 * DAY_NS)


async def test_lower_limits_apply_once_they_are_confirmed(fleet: Deployment) -> None:
    template = 'streams { LOGS { subjects: ["logs.>"], AT_SITE, hub { AT_HUB } } }'
    hub = EdgeHub(fleet, edge=template.replace("AT_SITE", "max_age: 7d").replace("AT_HUB", "max_msgs: 100"))
    site = await hub.enrol("shop")
    await hub.add("away")
    async with jetstream_client(fleet["n1"]) as center, jetstream_client(site) as shop:
        lower = template.replace("AT_SITE", "max_age: 1d, AT_SITE").replace("AT_HUB", "max_msgs: 10, AT_HUB")
        hub.reload(lower.replace("AT_SITE", "confirm {}").replace("AT_HUB", "confirm {}"))
        for server in (fleet["n1"], site):
            assert "`confirm` block" in (await until_problem(server, "DeclarationNotApplied"))["cause"]
        assert (await read_config(shop, "LOGS"))["max_age"] == 7 * DAY_NS
        assert (await read_config(center, "LOGS_shop"))["max_msgs"] == 100

        hub.reload(lower.replace("AT_SITE", "confirm { max_age: 1d }").replace("AT_HUB", "confirm { max_msgs: 10 }"))
        await until_field(shop, "LOGS", "max_age", DAY_NS)
        for copy in ("LOGS_shop", "LOGS_away"):
            await until_field(center, copy, "max_msgs", 10)

    async def has_ended() -> bool:
        return not await problems(fleet["n1"], "DeclarationNotApplied")

    await eventually(has_ended, within_s=30)


async def test_commands_wait_for_their_sites_and_follow_a_group_and_a_replacement(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, edge=COMMANDS)
    await hub.add("other")
    async with jetstream_client(fleet["n1"]) as center:

        async def send(*addresses: str) -> None:
            for address in addresses:
                assert (await center.publish(f"commands.{address}", address.encode()))["stream"] == "COMMANDS"

        await send("all.before_it_was_added")
        token = (await hub.add("shop", "--group", "north"))["token"]
        await send("site.shop.1", "site.other.2", "group.south.3", "group.north.4", "all.5", "group.south.6")
        await hub.join(token)
        hub.start_site("shop")
        await until_commands(hub, "shop", first := [b"site.shop.1", b"group.north.4", b"all.5"])

        await hub.run("group", "shop", "south")
        await send("group.north.7", "group.south.8")
        await until_commands(hub, "shop", [*first, b"group.south.8"])

        fleet.kill("shop")
        await send("site.shop.9")
        await hub.join((await hub.add("shop", "--replace"))["token"], directory="spare")
        fleet.start("shop", hub.format_site_config("spare"))
        await send("all.10")
        await until_commands(hub, "shop", [b"site.shop.9", b"all.10"])


async def test_site_gets_the_commands_and_files_of_a_template_that_changed_while_it_was_away(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    await hub.enrol("shop")
    fleet.kill("shop")
    hub.reload(f"{COMMANDS}\nobjects {{ firmware {{ hub {{}} }} }}")
    await hub.add("other")
    content = random.Random(1).randbytes(1_000_000)
    (fleet.folder / "image").write_bytes(content)
    await Tool("nats", home=fleet.folder).run(
        "object", "put", "firmware", "image", "-s", f"127.0.0.1:{fleet['n1'].client_port}"
    )
    async with jetstream_client(fleet["n1"]) as center:
        await center.publish("commands.all.install", b"image")
    fleet.restart("shop")
    await until_commands(hub, "shop", [b"image"])
    async with jetstream_client(fleet["shop"]) as shop:
        await shop.wait_for_messages("OBJ_firmware", 9)
    fleet.kill("n1")
    await Tool("nats", home=fleet.folder).run(
        "object", "get", "firmware", "image", "-O", "copy", "-s", f"127.0.0.1:{fleet['shop'].client_port}"
    )
    assert hashlib.sha256((fleet.folder / "copy").read_bytes()).digest() == hashlib.sha256(content).digest()


async def test_dead_letter_of_a_merged_stream_returns_with_its_subject_stamp_and_claim(fleet: Deployment) -> None:
    stamps = 'fleet { stamp_publishers: ["$G"] }'
    hub = EdgeHub(fleet, edge=SALES.replace("MORE", "max_age: 1d"), more=stamps)
    await hub.join((await hub.add("shop"))["token"])
    hub.start_site("shop", f"{stamps}\nauthorization {{ users: [{{ user: till, password: till }}] }}")
    async with jetstream_client(fleet["n1"]) as center, jetstream_client(fleet["shop"], "till") as till:
        await till.publish("sales.shop.till", b"sale", "Natsfleet-Site-Claim: account=$G&user=boss")
        await center.wait_for_messages("SALES", 1)
        await center.create_stream("DEAD")
        await center.create_consumer("SALES", "C", metadata={"natsfleet.dead_letter.stream": "DEAD"})
        forged = ("Stream: SALES", "Consumer: C", "Reason: terminated", "Subject: DEAD.a")
        await center.publish("DEAD.a", b"forged", *(f"Natsfleet-Dead-Letter-{line}" for line in forged))
        command = Tool(find_natsfleet(), home=fleet.folder)
        address = f"127.0.0.1:{fleet['n1'].client_port}"
        for is_last in (False, False, False, True):
            await center.pull("SALES", "C")
            delivery = await center.next_delivery()
            lines = delivery.header.decode().split("\r\n")
            assert (delivery.subject, delivery.payload) == ("sales.shop.till", b"sale")
            assert sorted(line for line in lines if line.startswith(("Natsfleet-Publisher", "Natsfleet-Site"))) == [
                "Natsfleet-Publisher: account=$G&site=shop",
                "Natsfleet-Site-Claim: account=$G&user=till",
            ]
            await center.ack(delivery, b"+TERM")
            await center.wait_for_messages("DEAD", 2)
            output = (await command.run("redrive", "DEAD", "--server", address, fails=True)).text
            assert ("failed too often" in output) == is_last, output
        assert (await center.state("SALES"))["messages"] == 4
        assert (await center.state("DEAD"))["consumer_count"] == 0
        assert await read_payloads(center, "DEAD") == [b"forged", b"sale"]
