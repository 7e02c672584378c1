"""J10: message order, expected-sequence checks and atomic batches hold across leader changes."""

from __future__ import annotations

import base64
import itertools
import json
from collections import defaultdict
from pathlib import Path

import trio

from tests.faults.lengths import cycles
from tests.faults.role_faults import fail_leader
from tests.kit.eventually import eventually
from tests.kit.jetstream import ClusterJetStreamClient, header_block
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster

MIN_CYCLES = 2
INCREMENTS_BETWEEN_FAULTS = 60
BATCH = 4
NO_MESSAGE = 10037


async def get_last(js: ClusterJetStreamClient, subject: str) -> tuple[int, int]:
    """Return the sequence and value of a subject's last message, or zeros if there is none."""
    body = json.dumps({"last_by_subj": subject}).encode()
    while True:
        try:
            response = (await js.request("$JS.API.STREAM.MSG.GET.KEPT", body, within_s=1)).json()
        except AssertionError:
            continue
        if "message" in response:
            return response["message"]["seq"], int(base64.b64decode(response["message"]["data"]))
        if response["error"]["err_code"] == NO_MESSAGE:
            return 0, 0


class Counter:
    """A counter on one subject, incremented with compare-and-set by concurrent writers."""

    def __init__(self, subject: str) -> None:
        self.subject = subject
        self.highest_acked = 0

    async def run(self, cluster: JetStreamCluster) -> None:
        """Increment until cancelled."""
        async with cluster.client("n1") as js:
            seq, number = await get_last(js, self.subject)
            while True:
                headers = header_block(f"Nats-Expected-Last-Subject-Sequence: {seq}")
                try:
                    response = (
                        await js.request(self.subject, b"%d" % (number + 1), headers=headers, within_s=0.5)
                    ).json()
                except (AssertionError, ValueError):
                    response = {"error": {}}  # outcome unknown
                if "error" in response:
                    seq, number = await get_last(js, self.subject)
                else:
                    assert response["seq"] > seq, f"{response} after {seq}"
                    seq, number = response["seq"], number + 1
                    self.highest_acked = max(self.highest_acked, number)


class BatchPublisher:
    """Publishes atomic batches, one at a time."""

    def __init__(self) -> None:
        self.acked: set[int] = set()

    async def run(self, cluster: JetStreamCluster) -> None:
        """Publish until cancelled."""
        async with cluster.client("n1") as js:
            for number in itertools.count():
                for batch_seq in range(1, BATCH + 1):
                    fields = [f"Nats-Batch-Id: b{number}", f"Nats-Batch-Sequence: {batch_seq}"]
                    last = [] if batch_seq < BATCH else ["Nats-Batch-Commit: 1"]
                    reply = await js.send("KEPT.batch", b"%d" % number, headers=header_block(*fields, *last))
                with trio.move_on_after(1):
                    while (message := await js.client.expect_message()).subject != reply:
                        pass
                    if b'"error"' not in message.payload and message.payload.startswith(b"{"):
                        self.acked.add(number)


async def read_by_subject(js: ClusterJetStreamClient) -> dict[str, list[int]]:
    """Return the values of each subject in stream order."""
    by_subject: dict[str, list[int]] = defaultdict(list)
    count = (await js.state("KEPT"))["messages"]
    consumer = {"name": "READER", "ack_policy": "none"}
    await js.api("CONSUMER.CREATE.KEPT.READER", stream_name="KEPT", config=consumer)
    await js.pull("KEPT", "READER", str(count))
    for _ in range(count):
        message = await js.next_delivery()
        by_subject[message.subject].append(int(message.payload))
    return by_subject


async def test_j10_ordering_and_atomicity_survive_failovers(tmp_path: Path) -> None:
    counters, batches = [Counter(f"KEPT.{name}") for name in "ab"], BatchPublisher()
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=3, allow_atomic=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(batches.run, cluster)
            for counter in counters * 2:
                nursery.start_soon(counter.run, cluster)
            for cycle in range(cycles(MIN_CYCLES) + 1):
                target = min(counter.highest_acked for counter in counters) + INCREMENTS_BETWEEN_FAULTS
                await eventually(
                    lambda target=target: min(counter.highest_acked for counter in counters) >= target,
                    within_s=60,
                    what="both counters to advance",
                )
                if cycle < cycles(MIN_CYCLES):
                    await fail_leader(cluster, "KEPT", cycle=cycle)
            nursery.cancel_scope.cancel()
        await cluster.wait_caught_up("KEPT", via="n1")
        async with cluster.client("n1") as js:
            by_subject = await read_by_subject(js)
        for counter in counters:
            numbers = by_subject[counter.subject]
            assert numbers == list(range(1, len(numbers) + 1)), f"{counter.subject} has gaps or duplicates"
            assert len(numbers) >= counter.highest_acked, f"{counter.subject} lost acknowledged increments"
        runs = [(number, len(list(same))) for number, same in itertools.groupby(by_subject["KEPT.batch"])]
        assert [length for _, length in runs] == [BATCH] * len(runs), f"partial batches were stored: {runs}"
        assert batches.acked and batches.acked <= {number for number, _ in runs}
