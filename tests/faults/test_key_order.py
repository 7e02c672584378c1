"""Every key is processed in order while workers delay and NAK, one key is stuck, and the leader is killed."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path

import trio

from tests.faults.lengths import cycles, is_long_run
from tests.faults.role_faults import kill_jetstream_role
from tests.faults.test_dead_letter_faults import SECOND_NS, WAIT_S, call
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.key_order import ORDER_KEY
from tests.kit.raw_client import Message

MESSAGES, KEYS = (1_000_000, 10_000) if is_long_run() else (20_000, 200)
KILLS = cycles(20 if is_long_run() else 2)
WORKERS = 20
BATCH = 25
STUCK = KEYS
"""A further key, whose first message is never acknowledged."""
STUCK_BACKLOG = MESSAGES // 2


class Ledger:
    """What the workers have done with each key. A message's payload is its number within its key, from 1."""

    def __init__(self) -> None:
        self.processed = [0] * (KEYS + 1)
        self.total = self.repeats = self.naks = 0

    def check(self, key: int, number: int) -> None:
        """Only the next message may be with a worker, or the last one again if its ack was lost."""
        assert number - self.processed[key] in (0, 1), f"key {key} has message {number} after {self.processed[key]}"

    def process(self, key: int, number: int) -> None:
        is_new = number > self.processed[key]
        self.processed[key] = number
        self.total += is_new
        self.repeats += not is_new


async def fill(js: JetStreamClient) -> list[int]:
    """Publish the messages of all keys in random order, and return how many each has."""
    keys = [number % KEYS for number in range(MESSAGES)] + [STUCK] * STUCK_BACKLOG
    random.Random(1).shuffle(keys)
    counts, lines = [0] * (KEYS + 1), []
    for published, key in enumerate(keys, 1):
        counts[key] += 1
        lines.append(b"PUB JOBS.%d.new 8\r\n%08d\r\n" % (key, counts[key]))
        if published % 10_000 == 0:
            await js.client.send(b"".join(lines))
            lines.clear()
            await js.wait_for_messages("JOBS", published)
    return counts


async def handle(message: Message, ledger: Ledger, rng: random.Random) -> bytes:
    """Return the response to a delivery."""
    key, number, draw = int(message.subject.split(".")[1]), int(message.payload), rng.random()
    ledger.check(key, number)
    if key == STUCK:
        assert number == 1
        return b'-NAK {"delay": %d}' % SECOND_NS
    if draw < 0.05:
        ledger.naks += 1
        return b"-NAK" if draw < 0.04 else b'-NAK {"delay": %d}' % rng.randrange(SECOND_NS // 20)
    if draw < 0.1:
        await pace(rng.random() / 50, why="some jobs take time")
        ledger.check(key, number)
    ledger.process(key, number)
    return b"+ACK"


async def receive(js: JetStreamClient) -> Message | None:
    """Return the next delivery, or None if the pull request has ended or found no leader."""
    with suppress(AssertionError):
        message = await js.client.expect_message(within_s=1)
        return message if message.reply else None
    return None


async def work(cluster: JetStreamCluster, number: int, ledger: Ledger) -> None:
    rng = random.Random(number)
    async with cluster.client(cluster.names[number % 3]) as js:
        while True:
            await js.pull("JOBS", "C", {"batch": BATCH, "expires": SECOND_NS // 2})
            for _ in range(BATCH):
                if (message := await receive(js)) is None:
                    await pace(rng.random() / 50, why="a worker backs off after a short pull")
                    break
                response = await handle(message, ledger, rng)
                await js.client.send(b"PUB %s %d\r\n%s\r\n" % (message.reply.encode(), len(response), response))


async def test_key_order_holds_across_naks_and_leader_kills(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("JOBS", num_replicas=3, retention="workqueue")
        await js.create_consumer("JOBS", "C", ack_wait=3 * SECOND_NS, metadata={ORDER_KEY: "tokens:2"})
        counts, ledger, begin_s = await fill(js), Ledger(), trio.current_time()
        async with trio.open_nursery() as workers:
            for number in range(WORKERS):
                workers.start_soon(work, cluster, number, ledger)
            for kill in range(1, KILLS + 1):
                due = kill * MESSAGES // (KILLS + 1)
                await eventually(lambda due=due: ledger.total >= due, within_s=WAIT_S, what=f"{due} messages")
                await kill_jetstream_role(cluster, await cluster.wait_for_new_leader("JOBS", via="n1", excluding=("",)))
            # The first connection has answered no ping meanwhile, so on a slow machine the server has closed it.
            async with cluster.client("n1") as later:
                # The work queue keeps exactly the messages of the stuck key.
                await later.wait_for_messages("JOBS", STUCK_BACKLOG, within_s=WAIT_S)
                info = await call(later, "CONSUMER.INFO.JOBS.C")
            workers.cancel_scope.cancel()
        print(
            f"{ledger.total} messages on {KEYS} keys in {trio.current_time() - begin_s:.0f} s, {KILLS} kills, "
            f"{ledger.naks} NAKs, {ledger.repeats} repeats, {STUCK_BACKLOG} messages on the stuck key"
        )
        assert ledger.processed == [*counts[:KEYS], 0]
        assert (info["num_ack_pending"], info["num_pending"]) == (1, STUCK_BACKLOG - 1)
