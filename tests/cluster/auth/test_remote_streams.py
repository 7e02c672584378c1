"""A restricted user changes no stream by a detour, also if it is behind a link or is created later."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager

import pytest

from tests.kit.clusters import wait_for_delivery
from tests.kit.detours import Attempt
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import jetstream_client
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.raw_client import raw_client

GUEST_PUBLISHES = ["echo", "one.mine", "two.>", "whole.>", "$JS.API.STREAM.CREATE.*", "$JS.*.API.STREAM.CREATE.*"]
GUEST_PUBLISHES += ["$JS.API.CONSUMER.CREATE.JOBS.*", "$JS.far.API.CONSUMER.CREATE.GRANTED.*"]
USERS = f"""accounts {{
  APP {{ jetstream: enabled, users: [
    {{ user: admin, password: admin }}
    {{ user: guest, password: guest, permissions {{ publish: {json.dumps(GUEST_PUBLISHES)} }} }}
  ] }}
  SYS {{}}
}}
system_account: SYS
"""
ROLLUP = ("Nats-Rollup: all",)


@asynccontextmanager
async def far_streams(fleet, link):
    """Start `near` and `far`, and yield an administrator of each. `link` says what `far` is to `near`."""
    configs = {name: USERS + fleet.jetstream(name, f"domain: {name}") for name in ("near", "far")}
    if link == "gateway":
        fleet.start("far", configs["far"] + gateway_config(name="far"))
        remotes = {"far": await gateway_port(fleet["far"])}
        fleet.start("near", USERS.replace("jetstream: enabled, ", "") + gateway_config(name="near", remotes=remotes))
    else:
        hub, leaf = ("far", "near") if link == "hub" else ("near", "far")
        address = fleet.addresses(hub)[hub]
        fleet.start(hub, configs[hub] + f'leafnodes {{ listen: "{address}" }}')
        remote = f'{{ url: "nats://admin:admin@{address}", account: APP }}'
        fleet.start(leaf, configs[leaf] + f"leafnodes {{ remotes: [{remote}] }}")
    async with jetstream_client(fleet["near"], "admin") as near, jetstream_client(fleet["far"], "admin") as far:
        await eventually(far.is_available, within_s=20)
        # Each direction of a gateway has a connection of its own, and a reply is lost until the one back exists.
        await wait_for_delivery(far.client, near.client, "the.way.back")
        yield near, far


async def find_violation(server, attempt):
    """Return the `-ERR` that the guest gets for a message, or None."""
    async with raw_client(server) as guest:
        await guest.connect(headers=True, **{"user": "guest", "pass": "guest"})
        await guest.send(attempt.encode() + b"PING\r\n")
        item = await guest.next_item()
        return None if item == b"PONG\r\n" else item.decode()


@pytest.mark.parametrize("link", ["hub", "leafnode", "gateway"])
async def test_stream_behind_a_link_is_protected(fleet, link):
    async with far_streams(fleet, link) as (near, far):
        await far.create_stream_when_ready("ONE", subjects=["one.>"], allow_rollup_hdrs=True)
        await far.create_stream("TWO", subjects=["two.>", "other.>"], allow_rollup_hdrs=True)
        await far.create_stream("WHOLE", subjects=["whole.>"], allow_rollup_hdrs=True)
        await near.wait_for_stream_interest("whole.probe")
        server = fleet["near"]
        assert 'Reply of "one.mine"' in await find_violation(server, Attempt("echo", reply="one.mine"))
        assert 'Reply of "two.a"' in await find_violation(server, Attempt("echo", reply="two.a"))
        assert "Violation for Publish to" in await find_violation(server, Attempt("two.a", headers=ROLLUP))
        assert await find_violation(server, Attempt("whole.a", reply="whole.b", headers=ROLLUP)) is None

        for name in ("ONE", "TWO", "WHOLE"):
            await far.api(f"STREAM.DELETE.{name}")
        attempt = Attempt("echo", reply="replies.1")
        await far.client.subscribe("*.*", sid="watcher")
        await wait_for_delivery(near.client, far.client, "after.the.watcher")
        await far.client.send(b"UNSUB watcher\r\n")
        assert await find_violation(server, attempt) is None
        await far.create_stream("ALL", subjects=["*.*"], no_ack=True)
        assert 'Reply of "replies.1"' in await eventually(lambda: find_violation(server, attempt))
        assert await find_violation(server, Attempt("echo", reply="_INBOX.1")) is None


async def test_source_in_another_domain_needs_the_right_to_consume(fleet):
    def create(prefix, source):
        return Attempt(f"{prefix}.STREAM.CREATE.MINE", json.dumps({"name": "MINE", "sources": [source]}).encode())

    async with far_streams(fleet, "hub") as (near, far):
        await far.create_stream("WORK", retention="workqueue")
        await near.create_stream("WORK")
        server, missing = fleet["near"], '"$JS.far.API.CONSUMER.CREATE.WORK.*"'
        external = {"external": {"api": "$JS.far.API"}}
        assert missing in await find_violation(server, create("$JS.API", {"name": "WORK", **external}))
        assert missing in await find_violation(server, create("$JS.far.API", {"name": "WORK"}))
        assert "CREATE.LATER.*" in await find_violation(server, create("$JS.API", {"name": "LATER"}))
        delivered = {"name": "GRANTED", "external": {"api": "$JS.far.API", "deliver": "later"}}
        assert '"later.S._"' in await find_violation(server, create("$JS.API", delivered))
        assert await find_violation(server, create("$JS.API", {"name": "GRANTED", **external})) is None
        assert await find_violation(server, create("$JS.API", {"name": "WORK"})) is None


@pytest.mark.parametrize("is_natsfleet", [False, True])
async def test_leafnode_learns_no_names_and_only_of_streams_that_it_may_reach(fleet, is_natsfleet):
    fleet.start("hub", USERS + fleet.jetstream("hub") + 'leafnodes { listen: "127.0.0.1:-1", compression: off }')
    async with jetstream_client(fleet["hub"], "admin") as admin, leaf_peer(fleet["hub"]) as leaf:
        await admin.create_stream("TWO", subjects=["two.>", "secret.>"], allow_rollup_hdrs=True)
        await leaf.join(user="guest", announces_streams=is_natsfleet, **{"pass": "guest"})
        told = [line for line in leaf.initial_interest if b"$NF." in line]
        assert told == ([b"LS+ two.> $NF.CLAIM.STREAM.LINKED_WIDER_ROLLUPS 1"] if is_natsfleet else [])


async def test_later_stream_stores_no_deliveries_of_a_user_who_may_not_write_to_it(fleet):
    fleet.start("n1", USERS + fleet.jetstream("n1"))
    async with (
        jetstream_client(fleet["n1"], "admin") as admin,
        jetstream_client(fleet["n1"], "guest") as guest,
        raw_client(fleet["n1"]) as worker,
    ):
        await worker.connect(**{"user": "guest", "pass": "guest"})
        await worker.subscribe("orders.new")
        await admin.create_stream("JOBS")
        await guest.create_consumer("JOBS", "push", deliver_subject="orders.new")
        await admin.publish("JOBS.a", b"first")
        first = await worker.expect_message()
        assert first.payload == b"first"
        await admin.request(first.reply, b"+ACK")

        async def is_waiting():
            return not (await admin.api("CONSUMER.INFO.JOBS.push")).get("push_bound")

        await admin.create_stream("ORDERS", subjects=["orders.>"], no_ack=True)
        await eventually(is_waiting)
        fleet.restart("n1")

    async with jetstream_client(fleet["n1"], "admin") as admin, raw_client(fleet["n1"]) as worker:
        await worker.connect(**{"user": "guest", "pass": "guest"})
        await worker.subscribe("orders.new")
        await admin.publish("JOBS.a", b"second")
        info = await admin.api("CONSUMER.INFO.JOBS.push")
        assert (info.get("push_bound", False), info["num_pending"]) == (False, 1)
        assert (await admin.state("ORDERS"))["messages"] == 0

        # A user who may write to the stream takes the consumer over.
        await admin.api("CONSUMER.CREATE.JOBS.push", stream_name="JOBS", config=info["config"])
        assert (await worker.expect_message()).payload == b"second"
        await admin.wait_for_messages("ORDERS", 1)
