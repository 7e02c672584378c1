"""`extension_hint`: whether a leafnode with the hub's domain and system account uses the hub's streams."""

from __future__ import annotations

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_superclusters import ACCOUNTS, WAIT_S
from tests.kit.monitoring import get
from tests.kit.ports import free_ports


def build_remotes(port):
    remotes = ", ".join(
        f'{{url: "nats://{user}:{user}@127.0.0.1:{port}", account: {user.upper()}}}' for user in ("app", "sys")
    )
    return f"leafnodes {{ remotes: [{remotes}] }}\n"


def start_leafnode(fleet, port, jetstream):
    fleet.start("leaf", f"{ACCOUNTS}{fleet.jetstream('leaf', jetstream)}{build_remotes(port)}", monitoring=True)


def start_site(fleet, jetstream, **hub_ports):
    """Start a cluster of the named nodes, each with remotes to its own port."""
    routes = fleet.addresses(*hub_ports)
    urls = ", ".join(f'"nats://{address}"' for address in routes.values())
    for name, port in hub_ports.items():
        cluster = f"cluster {{ name: site, {fleet.listen(routes[name])}, routes: [{urls}] }}"
        fleet.start(
            name, f"{ACCOUNTS}{fleet.jetstream(name, jetstream)}{build_remotes(port)}{cluster}", monitoring=True
        )


async def wait_for_health(fleet, *names, error=""):
    """Wait until `/healthz` of these nodes has the error, or none."""

    async def matches():
        errors = [(await get(fleet[name], "/healthz")).json().get("error", "") for name in names]
        return all(error in each and bool(each) == bool(error) for each in errors)

    await eventually(matches, within_s=WAIT_S, what=error or "health")


def start_hub(fleet, port, jetstream):
    fleet.start("hub", f'{ACCOUNTS}{fleet.jetstream("hub", jetstream)}leafnodes {{ listen: "127.0.0.1:{port}" }}')


@pytest.mark.parametrize("domain", ["", "domain: shared,"])
async def test_will_extend_creates_no_stream_before_the_hub_is_reached(fleet, domain):
    (port,) = free_ports(1)
    start_leafnode(fleet, port, f"{domain} extension_hint: will_extend")
    async with jetstream_client(fleet["leaf"], "app") as leaf:
        assert not await leaf.try_api("STREAM.CREATE.EARLY", name="EARLY")
        await wait_for_health(fleet, "leaf", error="waiting for the hub")
        start_hub(fleet, port, domain.rstrip(","))
        await leaf.create_stream_when_ready("S")
        async with jetstream_client(fleet["hub"], "app") as hub:
            assert (await hub.api("STREAM.NAMES"))["streams"] == ["S"]


@pytest.mark.parametrize("domain", ["", "domain: shared"])
async def test_cluster_that_starts_before_its_hub_waits_for_it(fleet, domain):
    (port,) = free_ports(1)
    start_site(fleet, domain, s1=port, s2=port)
    await eventually(lambda: "metadata leader" in fleet["s1"].log_text(), within_s=WAIT_S)
    async with jetstream_client(fleet["s1"], "app") as site:
        assert not await site.try_api("STREAM.CREATE.EARLY", name="EARLY")
        await wait_for_health(fleet, "s1", "s2", error="waiting for the hub")
        assert "JetStream is waiting for the hub" in fleet["s1"].log_text()
        assert (await get(fleet["s1"], "/healthz?js-server-only=true")).status == 200
        start_hub(fleet, port, domain)
        await wait_for_health(fleet, "s1", "s2")
        await site.create_stream_when_ready("S")
    async with jetstream_client(fleet["hub"], "app") as hub:
        assert (await hub.api("STREAM.NAMES"))["streams"] == ["S"]


@pytest.mark.parametrize(("site", "hub"), [("domain: edge", "domain: hub"), ("", "enabled: false")])
async def test_cluster_stops_waiting_once_one_node_finds_nothing_to_extend_and_remembers_that(fleet, site, hub):
    port, unused = free_ports(2)
    start_site(fleet, site, s1=port, s2=unused)
    await wait_for_health(fleet, "s1", "s2", error="waiting for the hub")
    start_hub(fleet, port, hub)
    await wait_for_health(fleet, "s1", "s2")
    for name in ("hub", "s1", "s2"):
        fleet.kill(name)
    for name in ("s1", "s2"):
        fleet.restart(name)
    await wait_for_health(fleet, "s1", "s2")
    async with jetstream_client(fleet["s2"], "app") as js:
        await js.create_stream_when_ready("S", num_replicas=2)


async def test_site_that_is_split_keeps_its_streams_and_is_a_problem(fleet):
    (port,) = free_ports(1)
    start_site(fleet, "domain: shared, extension_hint: no_extend", s1=port, s2=port)
    async with jetstream_client(fleet["s1"], "app") as site:
        await site.create_stream_when_ready("S", num_replicas=2)
    for name in ("s1", "s2"):
        fleet.kill(name)
    start_site(fleet, "domain: shared", s1=port, s2=port)
    await wait_for_health(fleet, "s1", "s2")
    start_hub(fleet, port, "domain: shared")

    async def is_reported():
        problems = (await get(fleet["s1"], "/problems")).json()["problems"]
        return {each["server"] for each in problems if each["kind"] == "DomainSplit"} == {"s1", "s2"}

    await eventually(is_reported, within_s=WAIT_S, what="the problem")
    async with jetstream_client(fleet["s1"], "app") as site:
        assert (await site.api("STREAM.NAMES"))["streams"] == ["S"]
        assert (await site.publish("S.a"))["seq"] == 1


async def test_no_extend_keeps_the_streams_apart(fleet):
    (port,) = free_ports(1)
    start_hub(fleet, port, "domain: shared")
    start_leafnode(fleet, port, "domain: shared, extension_hint: no_extend")
    await eventually(lambda: fleet["leaf"].log_text().count("Leafnode connection created") == 2, within_s=WAIT_S)
    async with jetstream_client(fleet["hub"], "app") as hub, jetstream_client(fleet["leaf"], "app") as leaf:
        await hub.create_stream("HUB")
        await leaf.wait_for_stream_interest("HUB.a")
        await leaf.create_stream("LEAF")
        assert (await hub.api("STREAM.NAMES"))["streams"] == ["HUB"]
        assert (await leaf.api("STREAM.NAMES"))["streams"] == ["LEAF"]


@pytest.mark.parametrize("domain", ["shared", ""])
async def test_default_domain_leads_from_a_hub_to_a_leafnode_of_the_same_name(fleet, domain):
    """The hub runs JetStream, but not for the account. It must not answer before the leafnode does."""
    (port,) = free_ports(1)
    named, default = f'domain: "{domain}"', f'default_js_domain {{ APP: "{domain}" }}\n'
    remote = f'leafnodes {{ remotes: [{{url: "nats://app:app@127.0.0.1:{port}", account: APP}}] }}'
    without_jetstream = ACCOUNTS.replace("jetstream: enabled,", "")
    assert without_jetstream != ACCOUNTS
    listener = f'leafnodes {{ listen: "127.0.0.1:{port}" }}'
    fleet.start("hub", f"{without_jetstream}{default}{fleet.jetstream('hub', named)}{listener}")
    fleet.start("leaf", f"{ACCOUNTS}{'' if domain else default}{fleet.jetstream('leaf', named)}{remote}")
    async with jetstream_client(fleet["hub"], "app") as hub, jetstream_client(fleet["leaf"], "app") as leaf:
        await eventually(hub.is_available, within_s=WAIT_S, what="the leafnode's API")
        for number in range(5):
            await hub.create_stream(f"S{number}")
        assert (await leaf.api("STREAM.NAMES"))["total"] == 5
