"""`natsfleet edge` adds, lists and revokes sites, and a site gets its streams from the hub's template."""

from __future__ import annotations

import json
import re
import subprocess
from contextlib import AsyncExitStack

import pytest
import trio

from tests.kit.console import problems, until_problem
from tests.kit.deployments import Deployment
from tests.kit.edge_hub import TEMPLATE, Device, EdgeHub, run_edge
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client, try_request
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, find_natsfleet, running_server, server_environment

REFUSED = "Authorization Violation"
REVOKED = f"{REFUSED}: the site has been revoked"


async def check_flows(center: JetStreamClient, shop: JetStreamClient, name: str = "shop") -> None:
    """An event reaches the hub, and a setting the site."""
    before = (await center.state(f"EVENTS_{name}"))["messages"], (await shop.state("KV_settings"))["last_seq"]
    stored = (await shop.publish(f"events.{name}.door"))["seq"]
    await center.wait_for_messages(f"EVENTS_{name}", max(stored, before[0] + 1))
    written = (await center.publish("$KV.settings.colour", b"blue"))["seq"]

    async def is_mirrored() -> bool:
        return (await shop.state("KV_settings"))["last_seq"] == written > before[1]

    await eventually(is_mirrored, within_s=30)


async def until_streams(js: JetStreamClient, *names: str) -> None:
    async def has_streams() -> bool:
        return set(names) <= set((await js.api("STREAM.NAMES"))["streams"] or ())

    await eventually(has_streams, within_s=30)


async def test_site_joins_a_cluster_over_tls_and_is_revoked_at_another_node(fleet: Deployment) -> None:
    hub = await EdgeHub(fleet, nodes=3, tls=True).wait_ready()
    assert await hub.read_states() == {}
    site = await hub.enrol("shop", at="n2")
    (row,) = (await hub.run("list", node="n3"))["sites"]
    assert (row["name"], row["state"], row["node"]) == ("shop", "connected", "n2")
    async with jetstream_client(fleet["n3"]) as center, jetstream_client(site) as shop:
        await check_flows(center, shop)
        assert (await center.api("STREAM.INFO.$EDGE_sites"))["config"]["num_replicas"] == 3
        assert (await center.try_api("STREAM.INFO.EVENTS", domain="shop"))["state"]["messages"] == 1
        await center.create_stream("ORDERS")
        answer = await try_request(shop, "$JS.hub.API.STREAM.DELETE.ORDERS")
        assert answer is None or not answer.payload
        assert await center.state("ORDERS")

        await hub.run("revoke", "shop", node="n3")
        await eventually(lambda: REVOKED in site.log_text(), within_s=3)
        assert (await get(fleet["n2"], "/leafz")).json()["leafnodes"] == 0
        assert await hub.read_states() == {"shop": "revoked"}
        assert (await shop.publish("events.shop.door"))["seq"] == 2, "the site works on"

    async def is_forgotten() -> bool:
        return await problems(fleet["n1"], "LeafnodeMissing") == []

    await eventually(is_forgotten, within_s=30)


async def test_printed_command_starts_a_site_and_starts_it_again(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, tls=True)
    program, *arguments = (await hub.add("7"))["command"].split()
    assert program == "natsfleet"
    for words in (arguments, arguments, arguments[:-1]):
        client, monitor = map(str, free_ports(2))
        command = [find_natsfleet(), *words, "--", "-p", client, "-m", monitor]
        with subprocess.Popen(command, cwd=fleet.folder, env=server_environment()) as process:
            try:
                await hub.until_state("7", "connected")
            finally:
                process.terminate()
        await hub.until_state("7", "disconnected")
    secret = [path for path in (fleet.folder / "data").iterdir() if path.is_file() and "SU" in path.read_text()]
    assert secret and all(path.stat().st_mode & 0o077 == 0 for path in secret)


async def test_token_admits_one_device_until_it_expires_or_is_revoked(fleet: Deployment) -> None:
    hub = await EdgeHub(fleet, nodes=3).wait_ready()
    nodes = [fleet[name] for name in hub.names]
    late = Device((await hub.add("late", "--expires", "1s"))["token"])
    token = (await hub.add("shop"))["token"]
    devices, errors = [Device(token) for _ in range(6)], {}

    async def race(device: Device, node: Server) -> None:
        errors[device] = await device.try_login(node)

    async with trio.open_nursery() as nursery:
        for device, node in zip(devices, nodes * 2, strict=True):
            nursery.start_soon(race, device, node)
    assert sorted(errors.values()) == ["", *[f"{REFUSED}: another device has used the join token"] * 5]
    owner = min(errors, key=errors.get)
    assert [await owner.try_login(node, **{"pass": ""}) for node in nodes] == [""] * 3

    await hub.until_state("late", "expired")
    assert await late.try_login(nodes[1]) == f"{REFUSED}: the join token has expired"
    renewed = Device((await hub.add("late"))["token"])
    assert await late.try_login(nodes[1]) == REFUSED
    await hub.run("revoke", "late")
    await hub.run("revoke", "shop")
    assert {await device.try_login(node) for device in (renewed, owner) for node in nodes} == {REVOKED}

    successor = Device((await hub.add("shop"))["token"])
    assert (await owner.try_login(nodes[2]), await successor.try_login(nodes[2])) == (REFUSED, "")


async def test_site_cannot_pose_as_another(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    east, west = [Device((await hub.add(name))["token"]) for name in ("east", "west")]
    node, other = fleet["n1"], west.build_connect("another nonce")
    assert await west.try_login(node) == await east.try_login(node) == ""
    for claims in (
        {"name": "west"},
        {"name": "west", "domain": "west", "cluster": "west"},
        {"name": "north", "domain": "north", "cluster": "north"},
        {"name": "*", "domain": "", "cluster": ""},
        {"domain": "west"},
        {"cluster": "west"},
        {"is_hub": True},
        {"sig": ""},
        other,
    ):
        assert (await east.try_login(node, **claims)).startswith(REFUSED), claims


async def test_replacement_disconnects_the_earlier_device(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    old = Device((await hub.add("shop"))["token"])
    async with old.connect(fleet["n1"]) as peer:
        assert "--replace" in (await hub.add("shop", fails=True))["error"]
        new = Device((await hub.add("shop", "--replace"))["token"])
        while not (line := await peer.line()).startswith(b"-ERR"):
            pass
        assert REVOKED.encode() in line
    assert (await old.try_login(fleet["n1"]), await new.try_login(fleet["n1"])) == (REFUSED, "")


async def test_site_starts_offline_and_joins_later(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, tls=True)
    token = (await hub.add("shop"))["token"]
    fleet.kill("n1")
    assert "has not answered" in (await hub.join(token))["stderr"]
    hub.start_site("shop")
    async with jetstream_client(fleet["shop"]) as shop:
        await shop.publish("events.shop.door")
        fleet.restart("n1")
        async with jetstream_client(fleet["n1"]) as center:
            await center.wait_for_messages("EVENTS_shop", 1)
            await check_flows(center, shop)
    fleet.kill("shop")
    fleet.restart("n1")
    assert (await until_problem(fleet["n1"], "LeafnodeMissing"))["leafnode"] == "shop", "the restarted hub misses it"


async def test_join_explains_what_it_refuses(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, tls=True)
    token = (await hub.add("shop"))["token"]
    assert "damaged or incomplete" in (await hub.join(token[:-9], directory="a", fails=True))["error"]
    assert "give the token" in (await run_edge("join", "--dir", fleet.folder / "a", fails=True))["error"]
    await hub.join(f" {token[:80]}\r\n{token[80:]}\n", directory="shop")
    assert "another device has used" in (await hub.join(token, directory="b", fails=True))["error"]
    other = (await hub.add("other"))["token"]
    assert "belongs to the site shop" in (await hub.join(other, directory="shop", fails=True))["error"]
    elsewhere = hub.listeners["n1"].replace("127.0.0.1", "localhost")
    unverified = (await hub.run("add", "third", "--hub", elsewhere))["token"]
    assert "cannot verify the hub" in (await hub.join(unverified, fails=True))["error"]
    assert (await hub.read_states())["third"] == "invited"


async def test_add_explains_what_it_refuses(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    async with jetstream_client(fleet["n1"]) as center:
        await center.create_stream("EVENTS_taken")
    for arguments, cause in {
        ("a.b",): "letters, digits",
        ("ACK",): "reserves",
        ("hub",): "the hub's JetStream domain",
        ("shop", "--group", "none"): "no group",
        ("taken",): "does not source EVENTS from this site",
    }.items():
        assert cause in (await hub.add(*arguments, fails=True))["error"]
    assert "--no-tls" in (await hub.run("add", "shop", fails=True))["error"]
    assert "no site" in (await hub.run("revoke", "shop", fails=True))["error"]
    assert await hub.read_states() == {}


async def test_template_and_rights_follow_a_reload(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    site = await hub.enrol("shop")
    hub.reload(
        TEMPLATE.replace("7d,", '14d, metadata { note: "a \\"b\\" $c \\\\ ü" },').replace(
            "streams {", 'groups { tills { publish: "prices.get" } }\nstreams { LOGS { subjects: ["logs.>"], hub {} }\n'
        )
    )
    async with AsyncExitStack() as stack:
        center, shop = [await stack.enter_async_context(jetstream_client(each)) for each in (fleet["n1"], site)]
        await until_streams(shop, "LOGS")
        await until_streams(center, "LOGS_shop")
        await shop.publish("logs.a")
        await center.wait_for_messages("LOGS_shop", 1)
        config = (await shop.api("STREAM.INFO.EVENTS"))["config"]
        assert (config["max_age"], config["metadata"]["note"]) == (14 * 86_400 * 10**9, 'a "b" $c \\ ü')

        service = await (await stack.enter_async_context(raw_client(fleet["n1"]))).connect()
        await service.send(b"SUB prices.get 1\r\n")
        await hub.run("group", "shop", "tills")

        async def is_advertised() -> bool:
            return "prices.get" in (await get(site, "/leafz?subs=1")).text

        await eventually(is_advertised)
        await shop.send("prices.get")
        request = await service.expect_message()
        await service.publish(request.reply, b"7")
        assert (await shop.client.expect_message()).payload == b"7"


async def test_template_that_the_site_refuses_leaves_it_able_to_start(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    await hub.join((await hub.add("shop"))["token"])
    hub.start_site("shop", 'fleet { streams { OWN { subjects: ["logs.>"] } } }')
    await hub.until_state("shop", "connected")
    hub.reload(TEMPLATE.replace("streams {", 'streams { LOGS { subjects: ["logs.>"] }\n'))
    await eventually(lambda: "Keeping the earlier template" in fleet["shop"].log_text(), within_s=30)
    fleet.kill("n1")
    fleet.restart("shop")
    async with jetstream_client(fleet["shop"]) as shop:
        assert (await shop.api("STREAM.NAMES"))["streams"] == ["EVENTS", "KV_settings", "OWN"]


@pytest.mark.parametrize(
    "flags", ["", "feature_flags { js_ack_fc_v2: true, js_api_reply_v2: true }", 'fleet { restrict_reads: "$G" }']
)
async def test_large_backlogs_cross_under_flow_control(fleet: Deployment, flags: str) -> None:
    hub, count, payload = EdgeHub(fleet, more=flags), 200, b"x" * 200_000
    await hub.join((await hub.add("shop"))["token"])
    async with jetstream_client(fleet["n1"]) as center:
        for number in range(count):
            await center.publish(f"$KV.settings.{number}", payload)
        hub.start_site("shop")
        async with jetstream_client(fleet["shop"]) as shop:
            for _ in range(count):
                await shop.publish("events.shop.door", payload)
            await shop.wait_for_messages("KV_settings", count)
        await center.wait_for_messages("EVENTS_shop", count)
    assert "Violation" not in fleet["n1"].log_text()


async def test_site_that_runs_nats_server(fleet: Deployment) -> None:
    hub, directory = EdgeHub(fleet, tls=True), fleet.folder / "plain"
    commands = (await hub.add("shop", "--nats-server", directory))["commands"]
    assert commands[0] == "nats-server -c nats-server.conf"
    config = (
        (directory / "nats-server.conf").read_text().replace("127.0.0.1:4222", "127.0.0.1:-1").replace(":8222", ":-1")
    )
    files = {"hub-ca.pem": (directory / "hub-ca.pem").read_text()}
    async with AsyncExitStack() as stack:
        site = await stack.enter_async_context(running_server(ServerKind.NATS_SERVER, config=config, files=files))
        center, shop = [await stack.enter_async_context(jetstream_client(each)) for each in (fleet["n1"], site)]
        await hub.until_state("shop", "connected")
        assert (await hub.run("status", "shop"))["settings"] == "unable"
        for command in commands[1:]:
            stream = json.loads((directory / command.split()[-1]).read_text())
            await shop.api(f"STREAM.CREATE.{stream['name']}", **stream)
        await check_flows(center, shop)
        for number in range(100):
            await center.publish(f"$KV.settings.{number}", b"x" * 200_000)
            await shop.publish("events.shop.door", b"x" * 200_000)
        await shop.wait_for_messages("KV_settings", 101)
        await center.wait_for_messages("EVENTS_shop", 101)
        assert "Violation" not in fleet["n1"].log_text()
        await hub.run("revoke", "shop")
        await eventually(lambda: REVOKED in site.log_text())


async def test_site_moves_from_a_leafnode_user_without_copying_twice(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    remote = f'leafnodes {{ remotes: [{{ url: "nats://shared:shared@{hub.listeners["n1"]}" }}] }}'
    fleet.start("shop", fleet.jetstream("shop", "domain: shop") + remote)
    async with jetstream_client(fleet["n1"]) as center:
        source = {"name": "EVENTS", "external": {"api": "$JS.shop.API"}}
        async with jetstream_client(fleet["shop"]) as shop:
            await shop.create_stream("EVENTS", subjects=["events.shop.>"])
            await shop.publish("events.shop.door")
        await center.api("STREAM.CREATE.EVENTS_shop", name="EVENTS_shop", sources=[source])
        await center.wait_for_messages("EVENTS_shop", 1)
        fleet.kill("shop")
        async with jetstream_client(await hub.enrol("shop")) as shop:
            await check_flows(center, shop)
        assert (await center.state("EVENTS_shop"))["messages"] == 2


async def test_operator_mode(fleet: Deployment) -> None:
    operator, system, app = Issuer("operator"), Issuer("account"), Issuer("account")
    limits = {"disk_storage": -1, "mem_storage": -1, "streams": -1, "consumer": -1}
    jwts = {system: account_jwt(system, operator), app: account_jwt(app, operator, name="APP", limits=limits)}
    trust = operator_config(operator, system_account=system.public) + resolver_preload_config(jwts)
    hub = EdgeHub(fleet, tls=True, edge=f"account: APP\n{TEMPLATE}", more=trust)
    async with jetstream_client(await hub.enrol("shop")) as shop:
        await shop.publish("events.shop.door")

    async def count_copies() -> int:
        (details,) = [
            each
            for each in (await get(fleet["n1"], "/jsz?streams=1")).json()["account_details"]
            if each["id"] == app.public
        ]
        return sum(each["state"]["messages"] for each in details["stream_detail"] if each["name"] == "EVENTS_shop")

    await eventually(count_copies, within_s=30)
    await hub.run("revoke", "shop")
    await eventually(lambda: REVOKED in fleet["shop"].log_text())


async def test_backup_has_the_record_of_sites(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    kept, revoked = [Device((await hub.add(name))["token"]) for name in ("kept", "revoked")]
    assert await kept.try_login(fleet["n1"]) == await revoked.try_login(fleet["n1"]) == ""
    await hub.run("revoke", "revoked")

    async def run(action: str) -> None:
        command = [
            find_natsfleet(),
            action,
            fleet.folder / "backup",
            "--server",
            f"127.0.0.1:{fleet['n1'].client_port}",
        ]
        await trio.run_process(command, env=server_environment())

    await run("backup")
    fleet.kill("n1")
    (fleet.folder / "n1").rename(fleet.folder / "lost")
    fleet.restart("n1")
    assert await hub.read_states() == {}
    await run("restore")
    assert (await kept.try_login(fleet["n1"]), await revoked.try_login(fleet["n1"])) == ("", REVOKED)


async def test_hub_without_an_edge_block_admits_no_site(fleet: Deployment) -> None:
    fleet.start("hub", f'leafnodes {{ listen: "127.0.0.1:{free_ports(1)[0]}" }}')
    async with leaf_peer(fleet["hub"]) as peer:
        await peer.send_connect(user="$EDGE")
        assert REFUSED.encode() in await peer.line()
    assert "fleet { edge" in (await run_edge("list", node=fleet["hub"], fails=True))["error"]


async def test_new_token_gives_a_device_a_key_that_a_copy_of_its_disk_lacks(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    clone = Device(first := (await hub.add("shop"))["token"])
    await hub.join(first)
    clone.seed = (fleet.folder / "shop/site.nk").read_text().strip()
    superseded = (await hub.add("shop", "--replace"))["token"]
    latest = (await hub.add("shop", "--replace"))["token"]
    await hub.join(superseded, fails=True)
    assert (fleet.folder / "shop/site.nk").read_text().strip() == clone.seed, "a refused token changes nothing"
    await hub.join(latest)
    assert await clone.try_login(fleet["n1"]) == REFUSED
    hub.start_site("shop")
    await hub.until_state("shop", "connected")
    assert [path.name for path in (fleet.folder / "shop").glob("*.nk")] == ["site.nk"]


async def test_refused_template_is_applied_once_the_site_is_corrected(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    await hub.join((await hub.add("shop"))["token"])
    hub.start_site("shop", 'fleet { streams { OWN { subjects: ["logs.>"] } } }')
    await hub.until_state("shop", "connected")
    hub.reload(TEMPLATE.replace("streams {", 'streams { LOGS { subjects: ["logs.>"] }\n'))
    await until_problem(fleet["shop"], "ReloadRejected")
    async with jetstream_client(fleet["shop"]) as shop:
        await shop.api("STREAM.DELETE.OWN")
        fleet.reload("shop", f"server_name: shop\n{hub.format_site_config('shop')}")
        await until_streams(shop, "LOGS")


async def test_hub_reports_a_copy_that_it_cannot_create_and_tries_again(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    await hub.enrol("shop")
    async with jetstream_client(fleet["n1"]) as center:
        await center.create_stream("LOGS_shop")
        hub.reload(template := TEMPLATE.replace("streams {", 'streams { LOGS { subjects: ["logs.>"], hub {} }\n'))
        problem = await until_problem(fleet["n1"], "DeclarationNotApplied")
        assert (problem["stream"], "does not source LOGS" in problem["cause"]) == ("LOGS_shop", True)
        await center.api("STREAM.DELETE.LOGS_shop")
        await until_streams(center, "LOGS_shop")
        await center.api("STREAM.DELETE.EVENTS_shop")
        hub.reload(template)
        await until_streams(center, "EVENTS_shop")

    async def has_ended() -> bool:
        return not await problems(fleet["n1"], "DeclarationNotApplied")

    await eventually(has_ended, within_s=30)


async def test_only_the_source_of_a_site_that_should_be_connected_is_a_problem(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    await hub.add("invited")
    for name in ("revoked", "away"):
        assert await Device((await hub.add(name))["token"]).try_login(fleet["n1"]) == ""
    await hub.run("revoke", "revoked")

    async def names_only_the_one() -> bool:
        silent = [each["stream"] for each in await problems(fleet["n1"], "SourceSilent")]
        page = (await get(fleet["n1"], "/metrics")).text
        return silent == re.findall(r'(?m)^natsfleet_stream_source_up\{.*stream="(\w+)"', page) == ["EVENTS_away"]

    await eventually(names_only_the_one, within_s=20)


async def test_site_with_accounts_links_the_one_that_has_jetstream(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    await hub.join((await hub.add("shop"))["token"])
    accounts = "accounts { TILLS { jetstream: enabled, users: [{ user: till, password: x }] }, GUESTS {} }"
    hub.start_site("shop", f"{accounts}\nno_auth_user: till")
    async with jetstream_client(fleet["n1"]) as center, jetstream_client(fleet["shop"]) as shop:
        await check_flows(center, shop)


async def test_hub_resets_a_mirror_of_a_site_by_deleting_it(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    site = await hub.enrol("shop")
    async with jetstream_client(fleet["n1"]) as center, jetstream_client(site) as shop:
        await check_flows(center, shop)
        assert await center.try_api("STREAM.DELETE.KV_settings", domain="shop")
        await until_streams(shop, "KV_settings")
        await shop.wait_for_messages("KV_settings", 1)


async def test_commands_point_out_likely_mistakes(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, edge=f"{TEMPLATE}groups {{ tills {{}} }}")
    await hub.enrol("shop", "--group", "tills")
    assert "no site shpo to replace" in (first := (await hub.add("shpo", "--replace"))["stderr"])
    assert "earlier token" not in first
    assert "the earlier token for shpo is no longer valid" in (await hub.add("shpo"))["stderr"]
    running = await run_edge("join", "--dir", fleet.folder / "shop", fails=True)
    assert "stop it first" in running["error"]
    hub.reload(TEMPLATE)
    assert 'has no group "tills"' in (await hub.run("list"))["stderr"]
    environment = server_environment() | {"NATSFLEET_LOCAL_NODE": str(fleet["n1"].pid)}
    with subprocess.Popen([find_natsfleet(), "edge", "list"], env=environment, stdout=subprocess.PIPE) as unread:
        unread.stdout.close()
    assert unread.returncode == 0
