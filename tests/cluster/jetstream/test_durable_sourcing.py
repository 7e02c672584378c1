"""Sourcing through durable consumers: across leafnodes with nats-server, recreated origins and account limits."""

from __future__ import annotations

from natsfleet.shared.wire.base62 import short_hash
from tests.cluster.jetstream.test_leafnode_domains import Kinds, pairs, two_sites, wait_for_api
from tests.conformance.jetstream.test_mirrors_and_sources import get_headers
from tests.conformance.jetstream.test_sourcing_rules import get_payload, wait_for_state
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.servers import ServerKind

EXISTING = {"name": "C", "deliver_subject": "feed"}


@pairs
async def test_work_queues_are_sourced_across_domains(kinds: Kinds) -> None:
    async with two_sites(kinds) as (hub, leaf):
        await wait_for_api(leaf, "$JS.HUB.API")
        external = {"api": "$JS.HUB.API"}
        identity = short_hash((await hub.create_stream("GIVEN", retention="workqueue"))["created"])
        await hub.create_consumer("GIVEN", "C", deliver_subject="feed", ack_policy="flow_control")
        await hub.create_stream("MADE", retention="workqueue")
        await leaf.create_stream("ONE", sources=[{"name": "GIVEN", "external": external, "consumer": EXISTING}])
        await leaf.api("STREAM.CREATE.TWO", name="TWO", mirror={"name": "MADE", "external": external})
        for name in ("GIVEN", "MADE"):
            await hub.publish(f"{name}.a", name.encode())
        for name, copy in (("GIVEN", "ONE"), ("MADE", "TWO")):
            assert await get_payload(leaf, copy, 1) == name.encode()
            await wait_for_state(hub, name, messages=0)
        label = f"GIVEN:{short_hash('$JS.HUB.API')}:C={short_hash('C')}"
        assert await get_headers(leaf, "ONE", 1) == [f"Nats-Stream-Source: {label} 1 > > GIVEN.a {identity}"]
        for copy in ("ONE", "TWO"):
            await leaf.api(f"STREAM.DELETE.{copy}")
        await wait_for_state(hub, "MADE", consumer_count=0)
        await hub.api("CONSUMER.INFO.GIVEN.C")


async def test_existing_consumer_of_a_recreated_origin(fleet):
    fleet.start("n1", fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"]) as js:
        for seq in (1, 2):
            await js.create_stream("IN", retention="workqueue")
            await js.publish("IN.a", b"%d" % seq)
            await js.create_consumer("IN", "C", deliver_subject="feed", ack_policy="flow_control")
            await js.create_stream("OUT", sources=[{"name": "IN", "consumer": EXISTING}])
            assert await get_payload(js, "OUT", seq) == b"%d" % seq
            await js.api("STREAM.DELETE.IN")


async def test_wildcard_subscriber_does_not_take_the_deliveries(fleet):
    fleet.start("n1", fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"]) as js, jetstream_client(fleet["n1"]) as observer:
        await observer.client.subscribe(">", sid="all")
        await js.create_stream("IN")
        await js.publish("IN.a")
        await js.create_stream("OUT", sources=[{"name": "IN"}])
        await js.wait_for_messages("OUT", 1)


async def test_account_limit_stops_a_source_and_shows_in_info(fleet):
    accounts = (
        "accounts { APP { jetstream { max_mem: 5000 }, users: [{user: app, password: app}] } }\nno_auth_user: app\n"
    )
    fleet.start("n1", accounts + fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("IN")
        await js.create_stream("OUT", storage="memory", sources=[{"name": "IN"}])
        await js.publish("IN.a", b"1" * 3000)
        await js.wait_for_messages("OUT", 1)
        await js.publish("IN.a", b"2" * 3000)

        async def get_error():
            return (await js.api("STREAM.INFO.OUT"))["sources"][0].get("error")

        assert (await eventually(get_error, within_s=30))["err_code"] == 10002
        assert (await js.api("STREAM.PURGE.OUT"))["purged"] == 1
        assert await get_payload(js, "OUT", 2) == b"2" * 3000
        assert not await get_error()


async def test_headers_at_the_size_limit_do_not_stop_a_source(fleet):
    fleet.start("n1", fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("IN")
        await js.create_stream("OUT", sources=[{"name": "IN"}])
        await js.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "OUT"})
        await js.publish("IN.a", b"1", "Padding: " + "x" * 65_500)
        assert await get_payload(js, "COPY", 1) == b"1"


async def test_cycle_across_domains_ends() -> None:
    async with two_sites((ServerKind.NATSFLEET, ServerKind.NATSFLEET)) as (hub, leaf):
        await wait_for_api(leaf, "$JS.HUB.API")
        await wait_for_api(hub, "$JS.LEAF.API")
        await hub.create_stream("A", sources=[{"name": "B", "external": {"api": "$JS.LEAF.API"}}])
        await leaf.create_stream("B", sources=[{"name": "A", "external": {"api": "$JS.HUB.API"}}])
        for copies in (5, 10):
            await hub.publish("A.a", b"x", "Natsfleet-Source-Hops: 100")

            async def has_read_all_of_b(copies: int = copies) -> bool:
                return bool((await hub.api("STREAM.INFO.A"))["sources"][0].get("seq", 0) >= copies)

            await eventually(has_read_all_of_b, within_s=30)
            assert [(await hub.state("A"))["messages"], (await leaf.state("B"))["messages"]] == [copies, copies]


async def test_cycle_that_crosses_domains_only_through_mirrors_ends() -> None:
    async with two_sites((ServerKind.NATSFLEET, ServerKind.NATSFLEET)) as (hub, leaf):
        await wait_for_api(leaf, "$JS.HUB.API")
        await wait_for_api(hub, "$JS.LEAF.API")
        await hub.create_stream("A")
        await leaf.api("STREAM.CREATE.OF_A", name="OF_A", mirror={"name": "A", "external": {"api": "$JS.HUB.API"}})
        await leaf.create_stream("B", sources=[{"name": "OF_A"}])
        await hub.api("STREAM.CREATE.OF_B", name="OF_B", mirror={"name": "B", "external": {"api": "$JS.LEAF.API"}})
        await hub.api("STREAM.UPDATE.A", name="A", subjects=["A.>"], sources=[{"name": "OF_B"}])
        for copies in (5, 10):
            await hub.publish("A.a")
            await hub.wait_for_messages("OF_B", copies, within_s=15)
            assert [(await hub.state("A"))["messages"], (await leaf.state("B"))["messages"]] == [copies, copies]
