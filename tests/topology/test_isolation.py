"""Stream traffic must not reach the API, denied subscribers, other accounts or other domains."""

import re

import pytest

from natsfleet.shared.wire import internal_subjects
from tests.kit.clusters import wait_for_delivery
from tests.kit.jetstream import JETSTREAM, jetstream_client
from tests.kit.superclusters import read_until_pong
from tests.kit.warm_starts import REPOSITORY
from tests.topology.layouts import ACCOUNTS, remotes, start_hub


async def publish_with_reply(js, subject, payload, reply):
    """An imported API subject is an ordinary reply subject in the guest's account, and the others are reserved."""
    await js.client.send(f"PUB {subject} {reply} {len(payload)}\r\n".encode() + payload + b"\r\n")
    if reply.startswith("$JS."):
        await js.client.expect_err(f'Permissions Violation for Publish with Reply of "{reply}"')
    await js.client.ping_pong()


async def delivery_to(js, subject):
    await js.create_consumer("JOBS", "C")
    await publish_with_reply(js, "$JS.API.CONSUMER.MSG.NEXT.JOBS.C", b"1", subject)


async def pull_status_to(js, subject):
    await js.create_consumer("JOBS", "C", deliver_policy="new")
    await publish_with_reply(js, "$JS.API.CONSUMER.MSG.NEXT.JOBS.C", b'{"batch":1,"no_wait":true}', subject)


async def push_to(js, subject):
    await js.api_unchecked(
        "CONSUMER.CREATE.JOBS.C", stream_name="JOBS", config={"name": "C", "deliver_subject": subject}
    )


async def direct_get_to(js, subject):
    await publish_with_reply(js, "$JS.API.DIRECT.GET.JOBS", b'{"seq":1}', subject)


async def publish_ack_to(js, subject):
    await publish_with_reply(js, "JOBS.a", b"", subject)


async def republish_to(js, subject):
    await js.create_stream("AGAIN", republish={"src": "AGAIN.a", "dest": subject})
    await js.publish("AGAIN.a", b"")


@pytest.mark.parametrize("send", [delivery_to, pull_status_to, push_to, direct_get_to, publish_ack_to, republish_to])
@pytest.mark.parametrize(("user", "prefix"), [("app", "$JS.API"), ("app", "$JS.hub.API"), ("guest", "APP.API")])
async def test_stream_output_never_executes_an_api_request(fleet, send, user, prefix):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1", "domain: hub"))
    async with jetstream_client(fleet["n1"], "app") as owner, jetstream_client(fleet["n1"], user) as js:
        await owner.create_stream("LEDGER")
        await js.create_stream("JOBS", allow_direct=True)
        await js.publish("JOBS.a", b"")
        errors = (await owner.api("INFO"))["api"]["errors"]
        await send(js, f"{prefix}.STREAM.DELETE.LEDGER")
        if send is push_to and user == "app":
            errors += 1  # The consumer itself is refused.
        for _ in range(3):
            await js.publish("JOBS.marker", b"")
        assert (await owner.api("INFO"))["api"]["errors"] == errors
        # The same subject works for a client, which also proves that the stream still existed.
        assert (await js.request(f"{prefix}.STREAM.DELETE.LEDGER")).json().get("success")


async def test_subscribe_deny_applies_to_the_stored_subject(shared_server):
    watcher_user = '{user: watcher, password: watcher, permissions: {subscribe: {deny: "S.secret"}}}'
    server = shared_server(JETSTREAM + f"authorization {{ users: [{{user: app, password: app}}, {watcher_user}] }}")
    async with jetstream_client(server, "app") as js, jetstream_client(server, "watcher") as watcher:
        await js.create_stream("S")
        await js.create_consumer("S", "C")
        for subject in ("S.secret", "S.public"):
            await js.publish(subject)
        await watcher.client.subscribe(">")
        await js.pull("S", "C", "2")
        assert [(await js.next_delivery()).subject for _ in range(2)] == ["S.secret", "S.public"]
        while not (seen := await watcher.client.expect_message()).subject.startswith("S."):
            pass
        assert seen.subject == "S.public"


async def test_overlong_subjects_are_rejected_without_side_effects(fleet):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    long = "q." * 20_000 + "q"
    async with jetstream_client(fleet["n1"], "app") as js, jetstream_client(fleet["n1"], "guest") as other:
        await other.create_stream("OTHER")
        assert "error" in await js.api_unchecked("STREAM.CREATE.LONG", name="LONG", subjects=[long])
        assert "error" in await js.api_unchecked(
            "STREAM.CREATE.LONG", name="LONG", republish={"src": "LONG", "dest": long * 2}
        )
        await js.create_stream("S")
        assert "error" in await js.api_unchecked(
            "CONSUMER.CREATE.S.C", stream_name="S", config={"name": "C", "deliver_subject": long}
        )
        assert (await other.publish("OTHER.a"))["seq"] == 1


async def test_internal_traffic_reaches_neither_clients_nor_another_domain(fleet):
    hub = fleet.addresses("n1")["n1"]
    start_hub(fleet, {"n1": f'leafnodes {{ listen: "{hub}" }}', "n2": "", "n3": ""})
    fleet.start("edge", ACCOUNTS + fleet.jetstream("edge", "domain: edge") + remotes(hub, ["sys"]))
    async with (
        jetstream_client(fleet["n1"], "sys") as hub_system,
        jetstream_client(fleet["edge"], "sys") as edge_system,
        jetstream_client(fleet["n2"], "app") as at_hub,
        jetstream_client(fleet["edge"], "app") as at_edge,
    ):
        await wait_for_delivery(hub_system.client, edge_system.client, "linked")
        for system in (hub_system, edge_system):
            await system.client.subscribe(f"{internal_subjects.CLUSTER_PREFIX}>")
        await at_edge.create_stream("EDGE")
        await at_hub.create_stream_when_ready("HUB", num_replicas=3)
        for js, name in ((at_hub, "HUB"), (at_edge, "EDGE")) * 5:
            assert [info["config"]["name"] for info in (await js.api("STREAM.LIST"))["streams"]] == [name]
        for system in (hub_system, edge_system):
            assert [item for item in await read_until_pong(system.client) if b"MSG " in item] == []


def test_engine_and_control_plane_agree_on_internal_prefixes():
    source = (REPOSITORY / "engine/core/src/subjects/reserved.rs").read_text()
    prefixes = dict(re.findall(r'pub const (\w+_PREFIX): &\[u8\] = b"(.+)";', source))
    assert prefixes == {
        "CLUSTER_PREFIX": internal_subjects.CLUSTER_PREFIX,
        "NODE_PREFIX": internal_subjects.NODE_PREFIX,
    }
