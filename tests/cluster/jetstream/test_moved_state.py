"""A stream's waiting dead letters, schedules and source positions move with it to another node."""

from __future__ import annotations

from tests.kit.dead_letters import TARGET_KEY, read_stream, respond
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.simulator.scenarios import simulated, simulated_cluster

STREAMS = {
    "JOBS": {"retention": "workqueue", "allow_msg_schedules": True},
    "DEAD": {"max_msgs": 1, "discard": "new"},
    "COPY": {"retention": "workqueue", "sources": [{"name": "DEAD"}]},
}


async def update(js: JetStreamClient, name: str, **changes) -> None:
    async def is_updated() -> bool:
        config = (await js.try_api(f"STREAM.INFO.{name}")).get("config")
        return bool(config and await js.try_api(f"STREAM.UPDATE.{name}", **(config | changes)))

    await eventually(is_updated, within_s=30)


@simulated
async def test_new_replicas_continue_from_a_snapshot() -> None:
    async with simulated_cluster(tags={"n1": "old", "n2": "new"}) as cluster:
        async with cluster.client("n3") as js:
            for name, config in STREAMS.items():
                await js.create_stream_when_ready(name, placement={"tags": ["old"]}, **config)
            await js.create_consumer("JOBS", "C", filter_subject="JOBS.run", metadata={TARGET_KEY: "DEAD"})
            await js.wait_for_consumer_interest("JOBS", "C")
            await js.publish("JOBS.plan", b"job", "Nats-Schedule: @every 1s", "Nats-Schedule-Target: JOBS.run")
            await respond(js, b"+TERM", b"+TERM")
            await js.wait_for_messages("COPY", 1)
            await js.api("STREAM.PURGE.COPY")
            await js.api("STREAM.PURGE.JOBS", filter="JOBS.run")  # the second letter is now only in the outbox
        await cluster.stop("n1")  # compacts the logs
        await cluster.start("n1")
        async with cluster.client("n3") as js:
            for name in STREAMS:
                await update(js, name, placement={"tags": ["new"]})
                await cluster.wait_for_new_leader(name, via="n3", excluding=("", "n1"))
            await update(js, "DEAD", max_msgs=-1)
            await js.wait_for_messages("COPY", 1)
            await js.api("STREAM.PURGE.JOBS", filter="JOBS.run")
            await js.wait_for_consumer_interest("JOBS", "C")
            await respond(js, b"+TERM")
            await js.wait_for_messages("DEAD", 3)
            await js.wait_for_messages("COPY", 2)
            letters = await read_stream(js, "COPY")
    assert [letter.payload for letter in letters] == [b"job", b"job"]
    assert [letter.header.partition(b"Nats-Stream-Source: DEAD ")[2][:1] for letter in letters] == [b"2", b"3"]
    assert all(b"Natsfleet-Original-Scheduler: JOBS.plan\r\n" in letter.header for letter in letters)


@simulated
async def test_partial_snapshot_is_removed_when_the_next_leader_sends_its_log():
    async with simulated_cluster(count=4) as cluster:
        async with cluster.client("n1") as js:
            await cluster.wait_for_all_peers()
            info = (await js.create_stream("S", num_replicas=3))["cluster"]
            for _ in range(20):
                await js.publish("S.a", bytes(20_000))
        leader = info["leader"]
        [spare] = set(cluster.names) - {leader, *(replica["name"] for replica in info["replicas"])}
        # A clean stop compacts the log, so only this node has to send a snapshot.
        await cluster.stop(leader)
        await cluster.start(leader)
        await cluster.transfer_leadership("S", to=leader, via=spare)

        def list_partial():
            return list(cluster.store(spare).glob("jetstream/streams/*.incoming"))

        async with cluster.client(spare) as js:
            await js.send("$JS.API.STREAM.UPDATE.S", b'{"name": "S", "subjects": ["S.>"], "num_replicas": 4}')
            await eventually(list_partial, poll_s=50e-6, within_s=1)
            await cluster.kill(leader)
            await cluster.wait_for_new_leader("S", via=spare, excluding=[leader])
        await cluster.start(leader)
        await cluster.wait_caught_up("S", via=spare, count=4)
        await eventually(lambda: not list_partial(), what="the partial snapshot to be removed")
