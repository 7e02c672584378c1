"""Each tool that connects to NATS does its work on a cluster, through a leafnode, and in another domain."""

from typing import NamedTuple

import pytest

from tests.kit.dead_letters import create_streams, read_payloads, respond
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool
from tests.operations.samples import start_release, url


class Site(NamedTuple):
    """The tools connect to `entry`, and the streams are on `home`."""

    entry: object
    home: object
    domain: str = ""


def start_pair(fleet, *, hub, leaf):
    listen = fleet.addresses("leafnodes")["leafnodes"]
    fleet.start("hub", f'{ACCOUNTS}{hub}\nleafnodes {{ listen: "{listen}" }}')
    remotes = ", ".join(
        f'{{ url: "nats://{user}:{user}@{listen}", account: {user.upper()} }}' for user in ("app", "sys")
    )
    fleet.start("leaf", f"{ACCOUNTS}{leaf}\nleafnodes {{ remotes: [{remotes}] }}")
    return fleet["hub"], fleet["leaf"]


@pytest.fixture(params=["cluster", "leafnode", "domain"])
async def site(request, fleet):
    if request.param == "cluster":
        await JetStreamCluster(fleet).start().wait_healthy()
        return Site(fleet["n2"], fleet["n1"])
    if request.param == "leafnode":
        hub, leaf = start_pair(fleet, hub=fleet.jetstream("hub", "domain: hub"), leaf="server_name: leaf")
        site = Site(leaf, hub, "hub")
    else:
        hub, leaf = start_pair(
            fleet, hub=fleet.jetstream("hub", "domain: hub"), leaf=fleet.jetstream("leaf", "domain: site")
        )
        site = Site(hub, leaf, "site")
    async with jetstream_client(site.entry, "app") as js:
        await eventually(lambda: js.is_available(domain=site.domain), within_s=30)
    return site


async def test_tools_reach_the_streams(site, originals, tmp_path):
    natsfleet, source = Tool(find_natsfleet(), home=tmp_path), start_release(originals, "2.15")
    migrate = ["migrate", "--from", url(source), "--to", url(site.entry, "app"), "--ack-wait=0"]
    redrive = ["redrive", "DEAD", "--server", url(site.entry, "app")]
    async with jetstream_client(source) as old, jetstream_client(site.home, "app") as js:
        await old.create_stream("S")
        await old.publish("S.a", b"moved")
        assert "check the domain" in (await natsfleet.run(*migrate, "--to-domain=nowhere", fails=True)).text
        migrate += [f"--to-domain={site.domain}"] if site.domain else []
        await natsfleet.run(*migrate)
        await js.publish("S.a", b"later")
        await natsfleet.run(*migrate, "--back")
        assert await read_payloads(old, "S") == [b"moved", b"later"]

        await create_streams(js)
        await js.publish("JOBS.a", b"failed")
        await respond(js, b"+TERM")
        await js.wait_for_messages("DEAD", 1)
        await js.wait_for_messages("JOBS", 0)
        assert "check the domain" in (await natsfleet.run(*redrive, "--domain=nowhere", fails=True)).text
        await natsfleet.run(*redrive, *[f"--domain={site.domain}"] * bool(site.domain))
        assert (await read_payloads(js, "JOBS"), await read_payloads(js, "DEAD")) == ([b"failed"], [])

    admin = ["--server", url(site.entry, "sys")]
    name = {"": "n1", "hub": "hub", "site": "leaf"}[site.domain]
    assert "reachable" in (await natsfleet.run("admin", "check", name, *admin)).text
    await natsfleet.run("admin", "drain", name, *admin)
    assert "no response from nobody" in (await natsfleet.run("admin", "check", "nobody", *admin, fails=True)).text
