"""What a client has asked for is done, although the client is slow or reconnects, or the bucket is full or busy."""

import itertools
import json
import re
import signal
from contextlib import suppress

import pytest
import trio

from tests.cluster.jetstream.test_placement import wait_for_stream
from tests.durability.format_7_state import PURGE, fill_bucket
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.rate_limits import numbered, receive_in_order
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, expect_start_failure

MINUTE_NS = 60 * 10**9


def start(fleet, more=""):
    fleet.start("n1", fleet.jetstream("n1") + more, monitoring=True)
    return fleet["n1"]


@pytest.mark.parametrize("returns_to", ["n1", "n2"])
async def test_open_pull_survives_a_reconnect(fleet, returns_to):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed("S", num_replicas=3)
    async with cluster.client("n3") as js:
        await js.create_consumer("S", "C", deliver_policy="new")

        async def wait_for_pulls(count):
            async def has_count():
                return (await js.api("CONSUMER.INFO.S.C"))["num_waiting"] == count

            await eventually(has_count)

        async with raw_client(fleet["n1"]) as worker:
            await (await worker.connect(headers=True)).subscribe("work")
            await worker.publish(
                "$JS.API.CONSUMER.MSG.NEXT.S.C", json.dumps({"expires": MINUTE_NS}).encode(), reply="work"
            )
            await wait_for_pulls(1)
        await wait_for_pulls(0)
        await js.publish("S.new", b"job")
        async with raw_client(fleet[returns_to]) as worker:
            await (await worker.connect(headers=True)).send(b"SUB work 1\r\n")
            message = await worker.expect_message()
        assert (message.payload, message.reply.split(".")[-5]) == (b"job", "1")


async def test_pinned_client_stays_pinned_through_a_step_down(shared_cluster):
    await shared_cluster.seed("S", num_replicas=3)
    async with shared_cluster.client() as js:
        await js.create_consumer("S", "C", priority_groups=["g"], priority_policy="pinned_client")
        await js.pull("S", "C", {"group": "g"})
        pin = re.search(r"Nats-Pin-Id: (\w+)", (await js.next_delivery()).header.decode())[1]
        await js.api("STREAM.LEADER.STEPDOWN.S")

        async def is_pinned():
            return (await js.api("CONSUMER.INFO.S.C"))["priority_groups"][0].get("pinned_client_id") == pin

        await eventually(is_pinned)
        await js.pull("S", "C", {"group": "g", "id": pin})
        assert (await js.next_delivery()).payload == b"order 2"


async def test_client_that_has_just_left_is_not_pinned(fleet):
    fleet.start("n1", fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("S")
        await js.create_consumer("S", "C", priority_groups=["g"], priority_policy="pinned_client")
        pull_request = {"batch": 1, "group": "g", "expires": MINUTE_NS}
        body = json.dumps(pull_request).encode()
        pull = b"PUB $JS.API.CONSUMER.MSG.NEXT.S.C gone %d\r\n%b\r\n" % (len(body), body)
        await js.client.send(b"SUB gone left\r\n" + pull + b"UNSUB left\r\n")
        await js.publish("S.a", b"job")
        await js.pull("S", "C", pull_request)
        assert (await js.next_delivery()).payload == b"job"


async def test_direct_gets_are_answered_while_a_stream_moves_and_scales(shared_cluster):
    config = {"name": "S", "subjects": ["S.>"], "allow_direct": True}
    await shared_cluster.seed("S", allow_direct=True)
    async with shared_cluster.client() as js, shared_cluster.client("n2") as reader:
        for change in [{"placement": {"tags": [name]}} for name in ("n1", "n2", "n3")] + [{}, {"num_replicas": 3}, {}]:
            await js.api("STREAM.UPDATE.S", **config, **change)
            while True:
                for _ in [await reader.send("$JS.API.DIRECT.GET.S.S.new") for _ in range(20)]:
                    answer = await reader.client.expect_message()
                    assert answer.payload == b"order 20" and b"Stale" not in answer.header, answer.header
                if "desired" not in (await js.api("STREAM.INFO.S"))["cluster"]:
                    break


async def test_leafnode_fails_no_publish_when_its_hub_node_stops(fleet):
    cluster = JetStreamCluster(fleet)
    hubs = fleet.addresses(*cluster.names)
    for name, address in hubs.items():
        cluster.start(name, more=f'leafnodes {{ listen: "{address}" }}')
    await cluster.seed("S", num_replicas=3)
    fleet.start("edge", f'leafnodes {{ remotes: [{{ url: "nats://app:app@{hubs["n1"]}" }}] }}')
    async with jetstream_client(fleet["edge"]) as js:
        await js.wait_for_stream_interest("S.new")
        hub, seq = fleet["n1"], 20
        hub.signal(signal.SIGUSR2)
        while hub.is_running():
            seq += 1
            assert (await js.publish("S.new"))["seq"] == seq
        assert (await js.publish("S.new"))["seq"] == seq + 1


async def test_scale_down_drops_the_replica_of_a_node_in_lame_duck_mode(fleet):
    cluster = JetStreamCluster(fleet).start(more='lame_duck_grace_period: "100s"')
    await cluster.seed("S")
    async with cluster.client() as js:
        first = (await js.api("STREAM.INFO.S"))["cluster"]["leader"]
        await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"], num_replicas=3)
        await wait_for_stream(js, "S", lambda info: "desired" not in info["cluster"])
    async with cluster.client(first) as js:

        async def has_state(replicas):
            group = (await js.api("STREAM.INFO.S"))["cluster"]
            return group.get("leader", first) != first and len(group["replicas"]) == replicas - 1 and group

        fleet[first].signal(signal.SIGUSR2)
        await eventually(lambda: has_state(3), within_s=RECOVERY_S)
        await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"], num_replicas=2)
        assert (await eventually(lambda: has_state(2), within_s=RECOVERY_S))["replicas"][0]["name"] != first


async def test_only_one_of_simultaneous_subscribers_gets_a_push_consumer(fleet):
    async with jetstream_client(start(fleet)) as js:
        await js.create_stream("S")
        await js.client.send(b"".join(b"SUB to.%d %d\r\n" % (number, number) for number in range(10)))
        for name in "ABCDEFGHIJ":
            for number in range(10):
                body = {"stream_name": "S", "config": {"durable_name": name, "deliver_subject": f"to.{number}"}}
                await js.send(f"$JS.API.CONSUMER.CREATE.S.{name}", json.dumps(body).encode())
            assert ["error" in (await js.client.expect_message()).json() for _ in range(10)] == [False] + [True] * 9


async def test_publishes_wait_for_the_stream_that_their_client_is_creating(fleet):
    async with jetstream_client(start(fleet)) as js:

        async def is_stored_in_order():
            """On a busy machine, a creation can take longer than the wait."""
            name = next(names)
            await js.send(f"$JS.API.STREAM.CREATE.{name}", json.dumps({"name": name}).encode())
            replies = [await js.send(name) for _ in range(3)]
            answers = {each.subject: each for each in [await js.client.expect_message() for _ in range(4)]}
            return [answers[reply].payload and answers[reply].json()["seq"] for reply in replies] == [1, 2, 3]

        names = (f"S{number}" for number in itertools.count())
        await eventually(is_stored_in_order)
        await js.create_stream("LAST")
        assert b"503" in (await js.request("nobody")).header


async def test_large_pull_waits_for_its_reader(fleet):
    server, count = start(fleet, 'max_pending: 32MB, write_deadline: "1s"'), 100
    async with jetstream_client(server) as js, jetstream_client(server) as reader:
        await js.create_stream("S")
        await js.create_consumer("S", "C")
        for _ in range(count):
            await js.publish("S.a", b"x" * 1_000_000)
        await reader.pull("S", "C", {"batch": count, "expires": MINUTE_NS})

        async def is_held():
            return "the client reads slowly" in (await get(server, "/why/stall?stream=S&consumer=C")).text

        await eventually(is_held)
        assert [int((await reader.next_delivery()).reply.split(".")[-4]) for _ in range(count)] == [
            *range(1, count + 1)
        ]
    assert (await get(server, "/varz")).json()["slow_consumers"] == 0


@pytest.mark.parametrize(("history", "replicas"), [(1, 1), (2, 1), (1, 3)])
async def test_listing_has_a_key_that_is_overwritten_before_its_delivery(fleet, history, replicas):
    cluster = JetStreamCluster(fleet, replicas).start()
    await cluster.wait_healthy()
    async with cluster.client() as js, raw_client(fleet["n1"]) as watcher:
        await js.create_stream_when_ready("S", max_msgs_per_subject=history, num_replicas=replicas)
        for key in "abc":
            await js.publish(f"S.{key}", b"old")
        push = {"deliver_subject": "watch", "filter_subject": "S.>", "flow_control": True, "idle_heartbeat": MINUTE_NS}
        created = await js.create_consumer("S", "C", deliver_policy="last_per_subject", ack_policy="none", **push)
        for key in "aabb":
            await js.publish(f"S.{key}", b"new")
        if replicas > 1:
            await js.api("STREAM.LEADER.STEPDOWN.S")
        await (await watcher.connect(headers=True)).send(b"SUB watch 1\r\n")
        assert [(await watcher.expect_message()).subject for _ in range(created["num_pending"])] == [
            "S.a",
            "S.b",
            "S.c",
        ]
        assert (await watcher.expect_message()).payload == b"new"


@pytest.mark.parametrize(
    ("history", "marker", "key", "is_accepted"),
    [
        (1, ["KV-Operation: DEL"], "a", True),
        (5, PURGE, "a", True),
        (5, ["KV-Operation: DEL"], "a", False),
        (1, PURGE, "unknown", False),
    ],
    ids=["delete", "purge", "delete that only adds to the history", "purge of a missing key"],
)
async def test_full_bucket_accepts_a_marker_that_makes_room(fleet, history, marker, key, is_accepted):
    async with jetstream_client(start(fleet)) as js:
        await fill_bucket(js, max_msgs_per_subject=history)
        assert ("error" not in await js.publish(f"FULL.{key}", b"", *marker)) == is_accepted
        assert ("error" not in await js.publish("FULL.new", b"x" * 500)) == is_accepted
        assert (await js.api("STREAM.MSG.GET.FULL", last_by_subj="FULL.b"))["message"]["seq"] == 2


async def test_full_account_accepts_markers_that_make_room(fleet):
    account = "accounts { A { jetstream { max_file: 8192 }, users: [{user: a, password: a}] } }, no_auth_user: a"
    async with jetstream_client(start(fleet, account)) as js:
        await js.create_stream("S", subjects=["S.>", "$O.B.>"], allow_rollup_hdrs=True)
        for subject in ("S.a", "$O.B.M.a"):
            await js.publish(subject, b"x" * 1000)
        for subject, payload, marker in (("S.a", b"", PURGE), ("$O.B.M.a", b"{}", ["Nats-Rollup: sub"])):
            while "error" not in await js.publish("S.filler", b""):
                pass
            assert (await js.publish("S.unknown", b"", *PURGE))["error"]["err_code"] == 10002
            assert "error" not in await js.publish(subject, payload, *marker)


async def test_lame_duck_reads_what_a_rate_limit_has_delayed(fleet):
    users = "[{user: slow, password: slow, limits { max_msgs_per_sec: 10 }}]"
    config = f'accounts {{ A {{ users: {users} }} }}, lame_duck_grace_period: "1s", lame_duck_duration: "30s"'
    server = start(fleet, config)
    async with jetstream_client(server, "slow") as js:
        await js.client.send(b"SUB data 1\r\n" + numbered("data", 3000))
        server.signal(signal.SIGUSR2)
        await receive_in_order(js.client, 3000)


async def test_lame_duck_answers_all_that_it_has_read(fleet):
    server, answered = start(fleet, 'lame_duck_grace_period: "1s", lame_duck_duration: "30s"'), 0
    async with jetstream_client(server) as js:
        await js.create_stream("S")
        for _ in range(20):
            await js.send("S.a")
        server.signal(signal.SIGUSR2)
        while item := await js.client.next_item():
            answered += item.startswith(b"MSG ")
            with suppress(trio.BrokenResourceError):
                await js.send("S.a")
    await trio.to_thread.run_sync(server.wait_exit)
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"]) as js:
        assert (await js.state("S"))["messages"] == answered


def test_store_directory_that_is_a_file_is_named(tmp_path):
    (tmp_path / "file").touch()
    _, log = expect_start_failure(ServerKind.NATSFLEET, config=f'jetstream {{ store_dir: "{tmp_path / "file"}" }}')
    assert "storage directory is not a directory" in log
