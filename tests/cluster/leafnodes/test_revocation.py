"""A site can be revoked while the hub's storage is full, and a restore does not undo that."""

from __future__ import annotations

import json
from typing import Any

import trio

from tests.cluster.leafnodes.test_enrolment import REFUSED, REVOKED
from tests.kit.deployments import Deployment
from tests.kit.edge_hub import TEMPLATE, Device, EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.servers import find_natsfleet, server_environment
from tests.kit.small_disks import fill, small_disk

SMALL_ACCOUNT = """
accounts { APP { jetstream { max_file: 64KB }, users: [{ user: app, password: app }] } }
no_auth_user: app
"""


async def join(hub: EdgeHub, name: str, *flags: str) -> Device:
    device = Device((await hub.add(name, *flags))["token"])
    assert await device.try_login(hub.fleet["n1"]) == ""
    return device


async def publish_until_refused(js: JetStreamClient, size: int) -> dict[str, Any]:
    async def find_error() -> dict[str, Any] | None:
        return (await js.publish("FILLER.a", b"x" * size)).get("error")

    return await eventually(find_error, within_s=20)


async def test_sites_are_revoked_and_replaced_in_a_full_account(fleet: Deployment) -> None:
    hub = EdgeHub(fleet, edge=f"account: APP\n{TEMPLATE}", more=SMALL_ACCOUNT)
    revoked, replaced = await join(hub, "revoked"), await join(hub, "replaced")
    async with jetstream_client(fleet["n1"]) as center:
        await center.create_stream("FILLER")
        for size in (16_000, 4000, 1000, 200, 0):
            assert (await publish_until_refused(center, size))["err_code"] == 10002
        assert (await center.publish("$EDGE_SITES.new", b"x" * 100))["error"]["err_code"] == 10002
    await hub.run("revoke", "revoked")
    await join(hub, "replaced", "--replace")
    assert (await revoked.try_login(fleet["n1"]), await replaced.try_login(fleet["n1"])) == (REVOKED, REFUSED)


async def test_revocation_on_a_full_disk_outlasts_a_crash(fleet: Deployment) -> None:
    (disk := fleet.folder / "n1").mkdir()
    with small_disk(disk, megabytes=64):
        hub = EdgeHub(fleet)
        first, second = await join(hub, "first"), await join(hub, "second")
        async with jetstream_client(fleet["n1"]) as center:
            await center.create_stream("FILLER")
            fill(disk)
            assert "no space left" in (await publish_until_refused(center, 0))["description"]
        await hub.run("revoke", "first")
        assert await first.try_login(fleet["n1"]) == REVOKED
        fleet.kill("n1")
        fleet.restart("n1")
        await hub.run("revoke", "second")
        assert [await each.try_login(fleet["n1"]) for each in (first, second)] == [REVOKED] * 2
        fleet.kill("n1")


async def run_tool(fleet: Deployment, action: str, *flags: str) -> list[str]:
    """Return the sites that the command names as admitted."""
    server = f"127.0.0.1:{fleet['n1'].client_port}"
    command = [find_natsfleet(), action, str(fleet.folder / "backup"), "--server", server, "--json", *flags]
    done = await trio.run_process(command, env=server_environment(), capture_stdout=True)
    return [each["site"] for each in json.loads(done.stdout).get("admitted_sites", ())]


async def test_restore_keeps_what_the_hub_knows_and_names_the_sites_that_it_admits(fleet: Deployment) -> None:
    hub = EdgeHub(fleet)
    devices = [await join(hub, name) for name in ("kept", "revoked", "replaced", "retired")]
    await hub.run("revoke", "retired")
    await run_tool(fleet, "backup")
    await hub.run("revoke", "revoked")
    devices.append(await join(hub, "replaced", "--replace"))

    async def try_logins() -> list[str]:
        return [await each.try_login(fleet["n1"]) for each in devices]

    assert await run_tool(fleet, "restore", "--replace") == []
    assert await try_logins() == ["", REVOKED, REFUSED, REVOKED, ""]

    async with jetstream_client(fleet["n1"]) as center:
        await center.api("STREAM.PURGE.$EDGE_sites", filter="$EDGE_SITES.kept")
        assert await run_tool(fleet, "restore", "--replace", "--stream", "$EDGE_sites") == ["kept"]
        assert await try_logins() == ["", REVOKED, REFUSED, REVOKED, ""]
        await center.api("STREAM.DELETE.$EDGE_sites")
    for flags in (["--dry-run"], []):
        assert await run_tool(fleet, "restore", "--skip-existing", *flags) == ["kept", "replaced", "revoked"]
    assert await try_logins() == ["", "", "", REVOKED, REFUSED]
