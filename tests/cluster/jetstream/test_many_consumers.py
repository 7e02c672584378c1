"""Operations that involve all consumers of a stream: a change of leader, and new consumer limits."""

from __future__ import annotations

import json

from natsfleet.shared.process.batches import PAGE_SIZE
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster

HOUR_NS = 3600 * 10**9
NAMES = [f"C{number:04}" for number in range(2 * PAGE_SIZE)]


async def test_new_leader_serves_every_consumer(shared_cluster: JetStreamCluster) -> None:
    async with shared_cluster.client("n1") as js:
        await js.create_stream("S", num_replicas=3, retention="workqueue", max_consumers=len(NAMES))
        await shared_cluster.transfer_leadership("S", to="n2", via="n1")
        for name in NAMES:
            config = {"durable_name": name, "ack_policy": "explicit", "filter_subject": f"S.{name}"}
            body = json.dumps({"stream_name": "S", "config": config}).encode()
            await js.send(f"$JS.API.CONSUMER.CREATE.S.{name}", body)
        for _ in NAMES:
            assert "error" not in (await js.client.expect_message(within_s=60)).json()
        await shared_cluster.transfer_leadership("S", to="n1", via="n1")

        assert (await js.api("CONSUMER.NAMES.S"))["consumers"] == NAMES
        page = await js.api("CONSUMER.LIST.S", offset=len(NAMES) - 2)
        assert [info["name"] for info in page["consumers"]] == NAMES[-2:]
        for name in (NAMES[0], NAMES[PAGE_SIZE], NAMES[-1]):
            await js.publish(f"S.{name}", name.encode())
            await js.pull("S", name, {"batch": 1})
            assert (await js.next_delivery()).payload == name.encode()

        config = {"durable_name": "NEW", "ack_policy": "explicit", "filter_subject": f"S.{NAMES[-1]}"}
        await js.expect_api_error("CONSUMER.CREATE.S.NEW", 10026, stream_name="S", config=config)
        await js.api(f"CONSUMER.DELETE.S.{NAMES[0]}")
        await js.expect_api_error("CONSUMER.CREATE.S.NEW", 10100, stream_name="S", config=config)
        await js.api(f"CONSUMER.DELETE.S.{NAMES[-1]}")
        await js.api("CONSUMER.CREATE.S.NEW", stream_name="S", config=config)
        assert (await js.api("CONSUMER.NAMES.S"))["consumers"] == [*NAMES[1:-1], "NEW"]


async def test_new_consumer_limits_are_checked_wherever_the_stream_is_led(shared_cluster):
    async with shared_cluster.client("n1") as js:
        stream = {"name": "S", "subjects": ["S.>"], "num_replicas": 3}
        await js.create_stream("S", num_replicas=3)
        await js.create_consumer("S", "pending", max_ack_pending=6)
        await js.create_consumer("S", "within", max_ack_pending=5, inactive_threshold=HOUR_NS)
        await js.create_consumer("S", "idle", max_ack_pending=1, inactive_threshold=2 * HOUR_NS)
        for leader in shared_cluster.names:
            await shared_cluster.transfer_leadership("S", to=leader, via="n1")
            limits = {"max_ack_pending": 5, "inactive_threshold": HOUR_NS}
            description = await js.expect_api_error("STREAM.UPDATE.S", 10069, **stream, consumer_limits=limits)
            assert description == "change to limits violates consumers: idle, pending"
        limits = {"max_ack_pending": 6, "inactive_threshold": 2 * HOUR_NS}
        assert (await js.api("STREAM.UPDATE.S", **stream, consumer_limits=limits))["config"][
            "consumer_limits"
        ] == limits


async def test_acknowledged_update_is_not_lost_to_the_former_inactive_threshold(shared_cluster):
    """Each update follows its create at once, while the threshold of the create expires."""
    names = NAMES[:100]
    async with shared_cluster.client("n1") as js:
        await js.create_stream("S", num_replicas=3)
        for name in names:
            for threshold_ns in (1, HOUR_NS):
                config = {"durable_name": name, "inactive_threshold": threshold_ns}
                body = json.dumps({"stream_name": "S", "config": config}).encode()
                await js.send(f"$JS.API.CONSUMER.CREATE.S.{name}", body)
        for _ in range(2 * len(names)):
            assert "error" not in (await js.client.expect_message(within_s=60)).json()
        await js.create_consumer("S", "last", inactive_threshold=1)

        async def is_last_deleted():
            return "last" not in (await js.api("CONSUMER.NAMES.S"))["consumers"]

        await eventually(is_last_deleted, what="the deletion of the inactive consumer")
        assert (await js.api("CONSUMER.NAMES.S"))["consumers"] == names
