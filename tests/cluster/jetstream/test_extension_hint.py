"""`extension_hint`: whether a leafnode with the hub's domain and system account uses the hub's streams."""

from __future__ import annotations

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_superclusters import ACCOUNTS, WAIT_S
from tests.kit.ports import free_ports


def start_leafnode(fleet, port, jetstream):
    remotes = ", ".join(
        f'{{url: "nats://{user}:{user}@127.0.0.1:{port}", account: {user.upper()}}}' for user in ("app", "sys")
    )
    fleet.start("leaf", f"{ACCOUNTS}{fleet.jetstream('leaf', jetstream)}leafnodes {{ remotes: [{remotes}] }}")


def start_hub(fleet, port, jetstream):
    fleet.start("hub", f'{ACCOUNTS}{fleet.jetstream("hub", jetstream)}leafnodes {{ listen: "127.0.0.1:{port}" }}')


@pytest.mark.parametrize("domain", ["", "domain: shared,"])
async def test_will_extend_creates_no_stream_before_the_hub_is_reached(fleet, domain):
    (port,) = free_ports(1)
    start_leafnode(fleet, port, f"{domain} extension_hint: will_extend")
    async with jetstream_client(fleet["leaf"], "app") as leaf:
        assert not await leaf.try_api("STREAM.CREATE.EARLY", name="EARLY")
        start_hub(fleet, port, domain.rstrip(","))
        await leaf.create_stream_when_ready("S")
        async with jetstream_client(fleet["hub"], "app") as hub:
            assert (await hub.api("STREAM.NAMES"))["streams"] == ["S"]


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
