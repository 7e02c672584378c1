"""Real sites take settings, addresses and CAs from their hub, undo what harms them, and send their logs."""

from __future__ import annotations

import re
import socket

import bcrypt
import msgspec
import pytest

from natsfleet.shared.telemetry.release import PRODUCT_VERSION
from tests.kit.console import LOGIN, ConsoleClient, column, load_page
from tests.kit.deployments import Deployment
from tests.kit.edge_hub import Device, EdgeHub, run_edge
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.managed_sites import ManagingHub
from tests.kit.monitoring import get
from tests.kit.mqtt import MqttClients
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.kit.small_disks import fill, small_disk

SYSTEM = "accounts { SYS { users: [{ user: sys, password: sys }] } }\nsystem_account: SYS\n"
HASH = bcrypt.hashpw(b"secret", bcrypt.gensalt(4)).decode()


async def test_rollout_stops_at_a_refusal_and_is_resumed_and_rolled_back(fleet: Deployment) -> None:
    hub = ManagingHub(fleet)
    await hub.enrol_all({"b": "pilot"}, more="max_pending: 2MB")
    await hub.enrol_all({"a": "shops"}, more="max_payload: 4096")

    stopped = await hub.roll_out("max_payload: 3MB", fails=True)
    assert (stopped["state"], stopped["sites"]) == ("stopped", {"refused": ["b"], "waiting": ["a"]})
    assert "b has refused the settings" in stopped["error"] and "max_pending" in stopped["error"]
    assert (await hub.read_max_payload("a"), await hub.read_max_payload("b")) == (4096, 1 << 20)
    assert "is not complete" in (await hub.roll_out("debug: true", fails=True))["error"]

    resumed = await hub.run("rollout", "resume", "--skip", "b")
    assert (resumed["state"], resumed["sites"]["done"]) == ("complete", ["a"])
    assert await hub.read_max_payload("a") == 3 << 20
    assert "max_pending" in (await hub.run("status", "b"))["servers"][0]["reason"]

    assert (await hub.run("rollout", "rollback"))["sites"] == {"done": ["a", "b"]}
    assert await hub.read_max_payload("a") == 4096, "the site's own setting counts again"


async def test_listener_restarts_a_site_and_a_port_in_use_is_reverted(fleet: Deployment, mqtt3: MqttClients) -> None:
    hub, (port,) = ManagingHub(fleet), free_ports(1)
    await hub.enrol_all({"shop": "shops"})
    with socket.create_server(("127.0.0.1", port)):
        stopped = await hub.roll_out(f'mqtt {{ listen: "127.0.0.1:{port}" }}', fails=True)
    assert stopped["sites"] == {"reverted": ["shop"]} and "address already in use" in stopped["error"].lower()

    assert (await hub.run("rollout", "resume"))["sites"] == {"done": ["shop"]}
    till = await mqtt3(port)
    await till.publish("events/shop/sale", "1", qos=1)
    async with jetstream_client(fleet["n1"]) as center:
        await center.wait_for_messages("EVENTS_shop", 1)
    assert fleet["shop"].is_running(), "the process is the one that the test has started"
    log = "\n".join((await hub.run("logs", "shop", "--lines", 1000))["logs"]["shop"])
    assert log.index("[FTL]") < log.index("Reverted the hub's settings") < log.index("Confirmed the hub's settings")


async def test_address_that_cuts_a_site_off_undoes_itself_and_stops_the_rollout(fleet: Deployment) -> None:
    hub = ManagingHub(fleet)
    await hub.enrol_all({"a": "pilot", "b": "shops"})
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        flags = ("--hub", f"127.0.0.1:{closed.getsockname()[1]}", "--order", "shops", "--confirm-within", "3s")
        stopped = await hub.run("rollout", "start", *flags, fails=True)
    assert stopped["sites"] == {"reverted": ["b"], "waiting": ["a"]}
    assert "did not reach the hub with them within 3 s" in stopped["reason"]
    assert "Trying" not in fleet["a"].log_text()
    row = (await hub.read_rows())["b"]
    assert (row["state"], row["revision"], row["settings"]) == ("connected", 0, "reverted")


async def test_replacement_device_gets_the_settings_of_all_its_group_and_its_own(fleet: Deployment) -> None:
    hub = ManagingHub(fleet)
    await hub.add("shop", "--group", "shops")
    await hub.roll_out("max_payload: 1000\nlog_file: site.log")
    await hub.roll_out(f'max_payload: 2000\nauthorization {{ user: till, password: "{HASH}" }}', "--group", "shops")
    await hub.roll_out("max_payload: 9000", "--group", "pilot")
    assert (await hub.roll_out("max_payload: 3000", "--site", "shop"))["sites"] == {"offline": ["shop"]}
    assert (await hub.run("rollout", "show", "--group", "pilot"))["text"] == "max_payload: 9000"

    await hub.join((await hub.add("shop", "--replace"))["token"])
    hub.start_site("shop")
    await hub.until_rows(["shop"], revision=4, settings="current")
    fleet.kill("n1")
    fleet.restart("shop")
    async with raw_client(fleet["shop"]) as client:
        assert (client.info["max_payload"], client.info["auth_required"]) == (3000, True)
    assert "Server is ready" in (fleet.folder / "shop/site.log").read_text()


async def test_hub_names_the_site_that_lacks_a_new_ca_until_it_has_it(fleet: Deployment) -> None:
    hub = ManagingHub(fleet)
    await hub.enrol_all({"away": "shops", "here": "shops"})
    fleet.kill("away")
    authority = hub.add_ca()
    old, new = (await hub.until_trusted(lacking=["away"]))["cas"]
    assert (old["trusting"], new["subject"], new["trusting"]) == (["away", "here"], "CN=next", ["here"])
    fleet.restart("away")
    await hub.until_trusted(lacking=[])

    hub.restart_with_certificate(authority, ip=["127.0.0.1"])
    fleet.restart("here")
    await hub.until_rows(["away", "here"], state="connected", settings="current")


async def test_reload_uses_a_certificate_of_another_ca_only_once_the_sites_trust_it(fleet: Deployment) -> None:
    hub = ManagingHub(fleet)
    await hub.enrol_all({"away": "shops", "gone": "shops", "here": "shops"})
    fleet.kill("away")
    fleet.kill("gone")

    async def until_logged(text: str) -> None:
        await eventually(lambda: text in fleet["n1"].log_text(), within_s=20)

    # The CA and the certificate are replaced in one step, as cert-manager does it.
    hub.replace_ca_and_certificate()
    await until_logged("would lock out these edge sites: away, gone")
    (saved,) = fleet.folder.rglob("leafnode-certificate-*")
    assert saved.stat().st_mode & 0o077 == 0
    hub.restart()
    await until_logged("would lock out these edge sites: away, gone")
    fleet.restart("away")
    await hub.until_rows(["away", "here"], state="connected", settings="current")
    assert "now uses its new certificate" not in fleet["n1"].log_text()

    await hub.run("revoke", "gone")
    await until_logged("now uses its new certificate")
    assert not saved.exists()
    (ca,) = (await hub.run("trust"))["cas"]
    assert (ca["subject"], ca["trusting"]) == ("CN=next", ["away", "here"])
    await hub.until_rows(["away", "here"], state="connected", settings="current")
    assert "Reverted" not in fleet["here"].log_text()


async def test_rollout_after_the_loss_of_the_stream_leaves_the_other_sites_alone(fleet: Deployment) -> None:
    hub = ManagingHub(fleet)
    await hub.enrol_all({"a": "pilot", "b": "shops"})
    await hub.roll_out("max_payload: 2000")
    async with jetstream_client(fleet["n1"]) as center:
        await center.api("STREAM.PURGE.$EDGE_settings")

    assert (await hub.roll_out("max_payload: 3000", "--site", "a"))["sites"] == {"done": ["a"]}
    row = (await hub.read_rows())["b"]
    assert (row["revision"], row["settings"]) == (1, "unknown")
    assert (await hub.read_max_payload("a"), await hub.read_max_payload("b")) == (3000, 2000)

    assert (await hub.roll_out("max_payload: 4000"))["sites"] == {"done": ["a", "b"]}
    assert await hub.read_max_payload("b") == 4000
    assert "settings of revision 0" not in fleet["b"].log_text()


async def test_full_disk_postpones_settings_and_lets_the_site_start(fleet: Deployment) -> None:
    hub, directory = ManagingHub(fleet), fleet.folder / "shop"
    directory.mkdir()
    with small_disk(directory, megabytes=200):
        await hub.enrol_all({"shop": "shops"})
        filler = fill(directory)
        assert (await hub.roll_out("max_payload: 2000"))["sites"] == {"postponed": ["shop"]}
        filler.unlink()
        await hub.until_rows(["shop"], revision=1, settings="current")

        fleet.kill("shop")
        filler = fill(directory)
        await run_edge("join", "--dir", directory, "--no-start")
        fleet.restart("shop")
        assert await hub.read_max_payload("shop") == 2000

        async def has_room() -> bool:
            async with jetstream_client(fleet["shop"]) as shop:
                response = await shop.api_unchecked("STREAM.CREATE.BIG", name="BIG", max_bytes=120 << 20)
            return "error" not in response

        filler.unlink()
        await eventually(has_room, within_s=20)
        fleet.kill("shop")


async def test_hub_refuses_what_it_may_not_set_and_so_does_a_site(fleet: Deployment) -> None:
    hub = ManagingHub(fleet)
    assert "no sites yet" in (await hub.roll_out("debug: true", fails=True))["error"]
    await hub.enrol_all({"shop": ""})
    for arguments, cause in {
        ('log_file: "../other.log"',): "within the site's directory",
        ("debug: true", "--group", "none"): 'no group "none"',
        ("debug: true", "--site", "none"): "no site none",
        ("", "--hub", "user:password@127.0.0.1:1"): "without credentials",
        ("authorization { users: [{ user: till, password: secret }] }",): "must be a bcrypt hash",
    }.items():
        assert cause in (await hub.roll_out(*arguments, fails=True))["error"]
    assert (await hub.run("rollout", "status"))["state"] == "none"
    assert "cannot add TILLS" in (await hub.roll_out("accounts { TILLS { users: [] } }", fails=True))["error"]


async def test_each_kind_of_site_has_one_row_and_a_log_needs_a_system_user(fleet: Deployment) -> None:
    hub = ManagingHub(fleet, more=LOGIN + SYSTEM)
    node = fleet["n1"]
    await hub.add("invited")
    await hub.enrol_all({"shop": "shops"})
    await hub.until_rows(["shop"], version=PRODUCT_VERSION, backlog=0, revision=0)
    invited, shop = (await hub.run("list"))["sites"]
    assert (invited["state"], invited["backlog"], invited["last_contact"]) == ("invited", None, "")
    assert shop["last_contact"] >= shop["time"]

    async def has_rows() -> bool:
        table = (await load_page(node, "sites"))["Edge sites"]
        rows = list(zip(column(table), column(table, 1), column(table, -1), strict=True))
        return sorted(rows) == [("invited", "invited", ""), ("shop", "connected", "revision 0, current")]

    await eventually(has_rows, within_s=30)
    series = re.findall(r'(?m)^natsfleet_site_(info|invited)\{.*remote="(\w+)"', (await get(node, "/metrics")).text)
    assert sorted(series) == [("info", "shop"), ("invited", "invited")]

    request = (await load_page(node, "leafnode", name="shop", account="$G"))["Actions"]["actions"][0]["request"]
    fields = {"server_id": request["server_id"], "site": request["site"], "lines": "500", "confirmed": True}
    assert "Log in again" in await ConsoleClient(node).refusal(request["action"], **fields)
    console = await ConsoleClient(node).log_in(user="sys", password="sys")
    assert "Server is ready" in (await console.ask(request["action"], **fields))["reply"]["payload"]


async def test_site_of_an_earlier_release_is_shown_as_unable_and_is_sent_nothing(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    path = fleet.folder / "rollout.conf"
    path.write_text("debug: true")
    async with Device((await hub.add("old"))["token"]).connect(fleet["n1"]) as peer:
        assert (await hub.run("rollout", "start", "--file", path))["sites"] == {"unable": ["old"]}
        assert "sends no log" in (await hub.run("logs", "old", fails=True))["error"]
        state = {"type": "state", "digest": "", "trial": "00", "line_bytes_max": 65536}
        await peer.send(b"INFO %b\r\nPING\r\n" % msgspec.json.encode({"site_control": state}))
        while (line := await peer.line()) not in (b"PONG", b""):
            assert b"site_control" not in line
        assert line == b"PONG"
    await hub.until_state("old", "disconnected")
    (row,) = (await hub.run("list"))["sites"]
    assert (row["settings"], row["revision"], bool(row["last_contact"])) == ("unable", None, True)


@pytest.mark.long
@pytest.mark.parametrize("count", [4, 20])
async def test_new_ca_addresses_and_listener_reach_sites_of_which_a_quarter_is_offline(
    fleet: Deployment, mqtt3: MqttClients, count: int
) -> None:
    hub = ManagingHub(fleet, nodes=3)
    await hub.wait_ready()
    names = [f"shop{number:02}" for number in range(count)]
    offline, online = names[-count // 4 :], names[: -count // 4]
    await hub.enrol_all({name: "pilot" if name == names[0] else "shops" for name in names})
    for name in offline:
        fleet.kill(name)
    await hub.until_rows(offline, state="disconnected")

    authority = hub.add_ca()
    addresses = ",".join(hub.listeners.values()).replace("127.0.0.1", "localhost")
    # The sites share a machine, so each needs a port of its own.
    moved = await hub.roll_out('mqtt { listen: "127.0.0.1:-1" }', "--hub", addresses, "--parallel", 4)
    assert moved["sites"] == {"done": online, "offline": offline}
    await hub.until_trusted(lacking=offline)
    for name in offline:
        fleet.restart(name)
    await hub.until_rows(names, node="n2", within_s=120, revision=1, settings="current")
    await hub.until_trusted(lacking=[])

    # Only a site with the new CA and the new addresses accepts this certificate.
    hub.restart_with_certificate(authority, dns=["localhost"])
    await hub.wait_ready()
    await hub.until_rows(names, node="n3", state="connected", settings="current")
    async with jetstream_client(fleet["n1"]) as center:
        for name in names:
            await (await mqtt3(fleet[name])).publish(f"events/{name}/sale", "1", qos=1)
            await center.wait_for_messages(f"EVENTS_{name}", 1)
    for node in hub.names:
        assert (await hub.run("logs", names[0], "--lines", 3, node=node))["logs"][names[0]][2]

    flags = ("--hub", ",".join(hub.listeners.values()), "--confirm-within", "5s")
    stopped = await hub.run("rollout", "start", *flags, node="n2", fails=True)
    assert stopped["sites"] == {"reverted": names[:1], "waiting": names[1:]}
    assert (await hub.run("rollout", "rollback", node="n3"))["sites"] == {"done": names}
    await hub.until_rows(names, state="connected", revision=1, settings="current")
