"""A get, an info request and a listing are current and complete, or they fail."""

import json

import trio

from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.kit.direct_gets import try_direct_get, try_exchange
from tests.kit.eventually import consistently, eventually, every, pace
from tests.simulator.scenarios import simulated, simulated_cluster

TAGS = {name: name for name in ("n1", "n2", "n3")}
WATCHER = {"ack_policy": "none", "deliver_policy": "last_per_subject", "filter_subject": "S.>", "mem_storage": True}
READS = {
    "STREAM.INFO.S": {},
    "STREAM.INFO.S with keys": {"subjects_filter": "S.>"},
    "CONSUMER.INFO.S.C": {},
    "CONSUMER.INFO.S.LATER": {},
    "CONSUMER.NAMES.S": {},
    "CONSUMER.LIST.S": {},
    "CONSUMER.CREATE.S.C": {"stream_name": "S", "config": {"durable_name": "C", "ack_policy": "explicit"}},
    "CONSUMER.CREATE.S": {"stream_name": "S", "config": WATCHER | {"deliver_subject": "keys", "num_replicas": 1}},
    "STREAM.LIST": {},
    "STREAM.NAMES": {},
    "INFO": {},
}
FOR_THE_META_LEADER = ("STREAM.LIST", "STREAM.NAMES", "INFO")


@simulated
async def test_deposed_leader_answers_no_read():
    async def expect_refusal(js, name):
        body = json.dumps(READS[name]).encode() if READS[name] else b""
        answer = await try_exchange(js, f"$JS.API.{name.split()[0]}", body, within_s=10)
        answers[name] = answer and answer.payload and answer.json().get("error", {}).get("err_code", answer.payload)

    async def ask_once_deposed(name, task_status):
        async with cluster.client("n1") as js:
            task_status.started()
            await is_deposed.wait()
            await expect_refusal(js, name)

    answers, is_deposed = {}, trio.Event()
    async with simulated_cluster() as cluster, cluster.client("n1") as near:
        await near.create_stream_when_ready("S", num_replicas=3, allow_direct=True)
        await near.create_consumer("S", "C")
        await cluster.transfer_leadership("S", to="n1", via="n1")
        await cluster.wait_caught_up("S", via="n1")
        await near.api("CONSUMER.INFO.S.C")  # the engine answers the next one
        await consistently(lambda: near.try_api("STREAM.INFO.S"), for_s=1, what="an idle leader's answers")
        with cluster.isolate("n1"):
            async with trio.open_nursery() as nursery:
                for name in READS:
                    await nursery.start(ask_once_deposed, name)
                await eventually(lambda: is_led_by_other(cluster), within_s=10, what="another leader")
                assert is_led_by(cluster, "n1"), "n1 has stepped down too early for this test"
                is_deposed.set()
                direct = await try_direct_get(near, "S.S.key", within_s=10)
    for name, answer in answers.items():
        # A request for a meta leader on the other side of the cut is lost.
        assert answer == ErrorCode.UNAVAILABLE or (answer is None and name in FOR_THE_META_LEADER), name
    assert b"503 No Leader" in direct.header


def is_led_by(cluster, name):
    core = cluster.fleet[name].jetstream
    return all(map(core.leaders.is_leader, core.registry.by_group))


def is_led_by_other(cluster):
    return is_led_by(cluster, "n2") or is_led_by(cluster, "n3")


@simulated
async def test_mirror_in_the_same_cluster_answers_no_get_for_its_origin():
    async with simulated_cluster(tags=TAGS) as cluster, cluster.client("n2") as js:
        await js.create_stream_when_ready("S", allow_direct=True, placement={"tags": ["n1"]})
        await js.create_stream_when_ready("COPY", subjects=[], mirror={"name": "S"}, placement={"tags": ["n2"]})
        with trio.move_on_after(3):
            async for _ in every(0.1):
                value = str(trio.current_time()).encode()
                await js.publish("S.key", value)
                answer = await js.request("$JS.API.DIRECT.GET.S.S.key")
                assert answer.payload == value and b"Nats-Stream: S\r\n" in answer.header


@simulated
async def test_listing_waits_for_an_election_and_fails_for_a_stream_without_a_leader():
    async with simulated_cluster(count=5, tags=TAGS) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("WIDE", num_replicas=5)
            await js.create_stream_when_ready("ONE", placement={"tags": ["n3"]})
            await js.create_consumer("ONE", "C")
        follower = next(name for name in ("n4", "n5") if not cluster.fleet[name].jetstream.leaders.is_leader(0))
        await cluster.transfer_leadership("WIDE", to=follower, via="n1")
        async with cluster.client("n1") as js:
            await cluster.kill(follower)
            listed = await js.api("STREAM.LIST")
            assert [info["config"]["name"] for info in listed["streams"]] == ["ONE", "WIDE"]
            assert listed["streams"][1]["cluster"]["leader"] != follower
            assert "unreported_streams" not in await js.api("INFO")

            await cluster.stop("n3")
            listed = await js.api_unchecked("STREAM.LIST")
            assert listed["error"]["err_code"] == ErrorCode.STREAM_OFFLINE
            assert listed["error"]["description"].endswith("no leader answers for ONE")
            assert (listed["missing"], [info["config"]["name"] for info in listed["streams"]]) == (["ONE"], ["WIDE"])
            assert (await js.api("STREAM.LIST", subject="WIDE.a"))["total"] == 1
            assert (await js.api("STREAM.NAMES"))["streams"] == ["ONE", "WIDE"]
            info = await js.api("INFO")
            assert (info["unreported_streams"], info["consumers"]) == (1, 1)


@simulated
async def test_dead_follower_is_not_seen_again_when_its_group_wakes():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream("ORDERS", subjects=["ORDERS.*"], num_replicas=3)
        await cluster.transfer_leadership("ORDERS", to="n1", via="n1")
        await cluster.kill("n3")
        await pace(20, why="the group goes to sleep")
        await js.publish("ORDERS.new")
        replicas = (await cluster.cluster_info("ORDERS", via="n1"))["replicas"]
        seen_s = {replica["name"]: replica["active"] / 1e9 for replica in replicas}
        assert seen_s["n2"] < 1 and 20 <= seen_s["n3"] < 22, seen_s
