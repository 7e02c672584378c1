"""No dead letter is lost or doubled while the leaders of origin and target are killed under load."""

from __future__ import annotations

import itertools
from base64 import b64decode
from contextlib import suppress
from pathlib import Path

import trio

from tests.faults.lengths import cycles, is_long_run
from tests.faults.role_faults import kill_jetstream_role
from tests.kit.dead_letters import TARGET_KEY
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster

SECOND_NS = 1_000_000_000
KILLS = cycles(50 if is_long_run() else 2)
LETTERS_BETWEEN_KILLS = 20
WAIT_S = 90


async def publish(cluster: JetStreamCluster) -> None:
    async with cluster.client("n2") as js:
        while True:
            await js.send("JOBS.a", b"job")
            with suppress(AssertionError):  # no leader
                while (await js.client.expect_message(within_s=0.2)).header:
                    pass


async def give_up(cluster: JetStreamCluster) -> None:
    """Terminate or NAK every delivery."""
    responses = itertools.cycle((b"+TERM", b"-NAK", b"-NAK"))
    async with cluster.client("n3") as js:
        while True:
            await js.pull("JOBS", "C", {"batch": 100, "expires": SECOND_NS // 4})
            with suppress(AssertionError):  # no leader, or no messages
                for _ in range(100):
                    if reply := (await js.client.expect_message(within_s=0.25)).reply:
                        await js.client.publish(reply, next(responses))


async def call(js: JetStreamClient, endpoint: str, **params):
    return await eventually(lambda: js.try_api(endpoint, within_s=1, **params), within_s=WAIT_S, what=endpoint)


async def wait_for_more_letters(js: JetStreamClient) -> None:
    before = (await call(js, "STREAM.INFO.DEAD"))["state"]["messages"]

    async def has_grown() -> bool:
        return (await call(js, "STREAM.INFO.DEAD"))["state"]["messages"] >= before + LETTERS_BETWEEN_KILLS

    await eventually(has_grown, within_s=WAIT_S, what="more dead letters")


async def wait_until_drained(js: JetStreamClient) -> None:
    """The publisher outruns the consumer, so the size of the backlog depends on the machine. It must keep shrinking."""

    async def count_jobs() -> int:
        return (await call(js, "STREAM.INFO.JOBS"))["state"]["messages"]

    async def has_shrunk() -> bool:
        return await count_jobs() < backlog

    while backlog := await count_jobs():
        await eventually(has_shrunk, within_s=WAIT_S, what=f"fewer than {backlog} jobs")


async def read_origin_seq(js: JetStreamClient, seq: int) -> int:
    headers = b64decode((await call(js, "STREAM.MSG.GET.DEAD", seq=seq))["message"]["hdrs"])
    return int(headers.partition(b"Natsfleet-Dead-Letter-Sequence:")[2].split()[0])


async def test_dead_letters_move_exactly_once_across_leader_kills(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("DEAD", num_replicas=3, duplicate_window=SECOND_NS // 10)
        await js.create_stream_when_ready("JOBS", num_replicas=3, retention="workqueue")
        config = {"durable_name": "C", "ack_policy": "explicit", "ack_wait": SECOND_NS, "max_deliver": 2}
        await call(js, "CONSUMER.CREATE.JOBS.C", stream_name="JOBS", config=config | {"metadata": {TARGET_KEY: "DEAD"}})
        async with trio.open_nursery() as consumers:
            consumers.start_soon(give_up, cluster)
            async with trio.open_nursery() as publishers:
                publishers.start_soon(publish, cluster)
                for stream in itertools.islice(itertools.cycle(("DEAD", "JOBS")), KILLS):
                    await wait_for_more_letters(js)
                    await kill_jetstream_role(
                        cluster, await cluster.wait_for_new_leader(stream, via="n1", excluding=("",))
                    )
                await wait_for_more_letters(js)
                publishers.cancel_scope.cancel()
            # Reject publishes that are still in flight.
            await call(
                js,
                "STREAM.UPDATE.JOBS",
                name="JOBS",
                subjects=["JOBS.>"],
                num_replicas=3,
                retention="workqueue",
                max_msg_size=1,
            )
            await wait_until_drained(js)
            consumers.cancel_scope.cancel()
        published = (await call(js, "STREAM.INFO.JOBS"))["state"]["last_seq"]
        stored = (await call(js, "STREAM.INFO.DEAD"))["state"]["last_seq"]
        print(f"{KILLS} kills, {published} messages, {stored} dead letters")
        assert sorted([await read_origin_seq(js, seq) for seq in range(1, stored + 1)]) == list(range(1, published + 1))
