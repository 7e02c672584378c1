"""Consumer delivery, acknowledgement and redelivery."""

from __future__ import annotations

import json
from collections import Counter

from tests.conftest import Dial, StartServer
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, JetStreamClient

MILLISECOND_NS = 1_000_000
SECOND_NS = 1_000_000_000


async def create_filled_stream(js: JetStreamClient, stream: str, count: int, **config: object) -> None:
    """Create a stream with `count` messages whose payloads are `1`, `2` and so on."""
    await js.create_stream(stream, **config)
    for number in range(1, count + 1):
        await js.publish(f"{stream}.a", str(number).encode())


async def test_delivery_has_subject_and_ack_metadata(js: JetStreamClient) -> None:
    await create_filled_stream(js, "ONE", 3)
    await js.create_consumer("ONE", "C")
    await js.pull("ONE", "C")
    message = await js.next_delivery()
    assert (message.subject, message.payload) == ("ONE.a", b"1")
    tokens = message.reply.split(".")
    assert len(tokens) == 9
    assert tokens[:7] + tokens[8:] == ["$JS", "ACK", "ONE", "C", "1", "1", "1", "2"]


async def test_pull_batch_expires_and_no_wait(js: JetStreamClient) -> None:
    await create_filled_stream(js, "SOME", 3)
    await js.create_consumer("SOME", "C")
    await js.pull("SOME", "C", "2")
    assert [(await js.next_delivery()).payload for _ in range(2)] == [b"1", b"2"]
    await js.pull("SOME", "C", {"batch": 5, "expires": 2 * SECOND_NS})
    assert (await js.next_delivery()).payload == b"3"
    timeout = await js.client.expect_message()
    assert (
        timeout.header == b"NATS/1.0 408 Request Timeout\r\nNats-Pending-Messages: 4\r\nNats-Pending-Bytes: 0\r\n\r\n"
    )
    await js.pull("SOME", "C", {"batch": 1, "no_wait": True})
    assert (await js.client.expect_message()).header == b"NATS/1.0 404 No Messages\r\n\r\n"
    await js.pull("SOME", "C", {"batch": 1, "no_wait": True, "expires": 100 * MILLISECOND_NS})
    assert await js.next_status() == "408 Request Timeout"


async def test_no_wait_pull_ends_at_max_ack_pending(js: JetStreamClient) -> None:
    """The request ends when its first heartbeat is due. nats.py sends such requests."""
    await create_filled_stream(js, "BUSY", 3)
    await js.create_consumer("BUSY", "C", max_ack_pending=2)
    timing = {"expires": 2000 * MILLISECOND_NS, "idle_heartbeat": 50 * MILLISECOND_NS}
    await js.pull("BUSY", "C", {"batch": 5, "no_wait": True, **timing})
    assert [(await js.next_delivery()).payload for _ in range(2)] == [b"1", b"2"]
    assert await js.next_status() == "404 No Messages"


async def test_invalid_pull_returns_status(js: JetStreamClient) -> None:
    await create_filled_stream(js, "PICKY", 1)
    await js.create_consumer("PICKY", "C", max_batch=2, max_expires=SECOND_NS, max_bytes=1000)
    errors = {
        '{"batch":1,"expires":1000000000,"idle_heartbeat":600000000}': "400 Bad Request - heartbeat value too large",
        '{"batch":1': "400 Bad Request - unexpected end of JSON input",
        '{"batch":3}': "409 Exceeded MaxRequestBatch of 2",
        '{"batch":1,"expires":2000000000}': "409 Exceeded MaxRequestExpires of 1s",
        '{"batch":1,"max_bytes":2000}': "409 Exceeded MaxRequestMaxBytes of 1000",
        '{"batch":1,"max_bytes":5,"bogus":1}': "409 Message Size Exceeds MaxBytes",
    }
    for body, status in errors.items():
        await js.pull("PICKY", "C", body)
        assert await js.next_status() == status
    await js.pull("PICKY", "NONE")
    assert await js.next_status() == "503"


async def test_consumer_deletion_ends_pending_pull(js: JetStreamClient) -> None:
    await create_filled_stream(js, "GONE", 0)
    await js.create_consumer("GONE", "C")
    await js.pull("GONE", "C", {"batch": 1, "expires": 30 * SECOND_NS})

    async def is_waiting() -> bool:
        return bool((await js.api("CONSUMER.INFO.GONE.C"))["num_waiting"] == 1)

    await eventually(is_waiting, what="the request")
    await js.send("$JS.API.CONSUMER.DELETE.GONE.C")
    received = [await js.client.expect_message() for _ in range(2)]
    assert b"NATS/1.0 409 Consumer Deleted\r\n\r\n" in [message.header for message in received]


async def test_idle_pull_gets_heartbeat(js: JetStreamClient) -> None:
    await create_filled_stream(js, "IDLE", 1)
    await js.create_consumer("IDLE", "C")
    await js.pull("IDLE", "C", {"batch": 2, "expires": 30 * SECOND_NS, "idle_heartbeat": 200 * MILLISECOND_NS})
    await js.next_delivery()
    heartbeat = await js.client.expect_message()
    assert heartbeat.header == b"NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: 1\r\nNats-Last-Stream: 1\r\n\r\n"


async def test_ack_and_term_advance_ack_floor(js: JetStreamClient) -> None:
    await create_filled_stream(js, "DONE", 2)
    await js.create_consumer("DONE", "C")
    await js.pull("DONE", "C", "2")
    first, second = await js.next_delivery(), await js.next_delivery()
    await js.ack(first)
    await js.ack(first)
    await js.ack(second, b"+TERM because")
    info = await js.api("CONSUMER.INFO.DONE.C")
    assert (info["ack_floor"]["stream_seq"], info["num_ack_pending"]) == (2, 0)


async def test_nak_triggers_redelivery(js: JetStreamClient) -> None:
    await create_filled_stream(js, "AGAIN", 1)
    await js.create_consumer("AGAIN", "C")
    await js.pull("AGAIN", "C")
    first = await js.next_delivery()
    await js.ack(first, b"-NAK")
    await js.pull("AGAIN", "C")
    second = await js.next_delivery()
    assert (first.payload, second.payload) == (b"1", b"1")
    assert second.reply.split(".")[4:7] == ["2", "1", "2"]
    await js.ack(second, b'-NAK {"delay": %d}' % (3 * SECOND_NS))
    await js.pull("AGAIN", "C", {"batch": 1, "no_wait": True})
    assert await js.next_status() == "404 No Messages"
    await js.pull("AGAIN", "C")
    assert (await js.next_delivery()).reply.split(".")[4] == "3"


async def test_redelivery_stops_at_max_deliver(js: JetStreamClient) -> None:
    await create_filled_stream(js, "LATE", 1)
    await js.client.subscribe("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.LATE.C", sid="advisories")
    await js.create_consumer("LATE", "C", ack_wait=100 * MILLISECOND_NS, max_deliver=2)
    await js.pull("LATE", "C", {"batch": 3, "expires": 30 * SECOND_NS})
    assert [(await js.next_delivery()).reply.split(".")[4] for _ in range(2)] == ["1", "2"]
    advisory = (await js.client.expect_message()).json()
    assert (advisory["stream_seq"], advisory["deliveries"]) == (1, 2)


async def test_ack_all_policy(js: JetStreamClient) -> None:
    await create_filled_stream(js, "UPTO", 3)
    await js.create_consumer("UPTO", "C", ack_policy="all")
    await js.pull("UPTO", "C", "3")
    messages = [await js.next_delivery() for _ in range(3)]
    await js.ack(messages[2])
    assert (await js.api("CONSUMER.INFO.UPTO.C"))["num_ack_pending"] == 0


async def test_max_ack_pending_pauses_delivery(js: JetStreamClient) -> None:
    await create_filled_stream(js, "HELD", 3)
    await js.create_consumer("HELD", "C", max_ack_pending=1)
    await js.pull("HELD", "C", {"batch": 2, "expires": 30 * SECOND_NS})
    first = await js.next_delivery()
    info = await js.api("CONSUMER.INFO.HELD.C")
    assert (info["num_ack_pending"], info["num_pending"]) == (1, 2)
    await js.client.send(f"PUB {first.reply} 4\r\n+ACK\r\n".encode())
    assert (await js.next_delivery()).payload == b"2"


async def test_work_queue_removes_acked_messages(js: JetStreamClient) -> None:
    await create_filled_stream(js, "WORK", 2, retention="workqueue")
    await js.create_consumer("WORK", "C")
    await js.pull("WORK", "C", "2")
    first, second = await js.next_delivery(), await js.next_delivery()
    await js.ack(first)
    assert (await js.state("WORK"))["messages"] == 1
    await js.ack(second, b"+TERM")
    assert (await js.state("WORK"))["messages"] == 0


async def test_interest_retention(js: JetStreamClient) -> None:
    await js.create_stream("WANTED", retention="interest")
    assert (await js.publish("WANTED.a"))["seq"] == 1
    assert (await js.state("WANTED"))["messages"] == 0
    for name in ("A", "B"):
        await js.create_consumer("WANTED", name)
    await js.publish("WANTED.a")
    await js.pull("WANTED", "A")
    await js.ack(await js.next_delivery())
    assert (await js.state("WANTED"))["messages"] == 1
    await js.api("CONSUMER.DELETE.WANTED.B")
    assert (await js.state("WANTED"))["messages"] == 0


async def test_push_starts_when_subscribed(js: JetStreamClient) -> None:
    await create_filled_stream(js, "PUSHED", 2)
    await js.create_consumer("PUSHED", "C", deliver_subject="to.me", idle_heartbeat=200 * MILLISECOND_NS)
    assert "push_bound" not in await js.api("CONSUMER.INFO.PUSHED.C")
    await js.client.send(b"SUB to.me pushed\r\n")
    assert [(await js.next_delivery()).payload for _ in range(2)] == [b"1", b"2"]
    assert await js.next_status() == "100 Idle Heartbeat"
    await js.client.send(b"UNSUB pushed\r\nPING\r\n")
    while (item := await js.client.next_item()) != b"PONG\r\n":
        assert b"100 Idle Heartbeat" in item
    await js.pull("PUSHED", "C")
    assert await js.next_status() == "409 Consumer is push based"


async def test_headers_only(js: JetStreamClient) -> None:
    await create_filled_stream(js, "HEADS", 1)
    await js.create_consumer("HEADS", "C", headers_only=True)
    await js.pull("HEADS", "C")
    message = await js.next_delivery()
    assert (message.header, message.payload) == (b"NATS/1.0\r\nNats-Msg-Size: 1\r\n\r\n", b"")


async def test_inactive_consumers_are_deleted(js: JetStreamClient) -> None:
    await create_filled_stream(js, "UNUSED", 0)
    short = {"ack_policy": "explicit", "inactive_threshold": 200 * MILLISECOND_NS}
    await js.api("CONSUMER.CREATE.UNUSED.E", stream_name="UNUSED", config={"name": "E", **short})
    await js.api("CONSUMER.CREATE.UNUSED.D", stream_name="UNUSED", config={"durable_name": "D", **short})

    async def are_gone() -> bool:
        return bool((await js.api("CONSUMER.NAMES.UNUSED"))["total"] == 0)

    await eventually(are_gone, what="the consumers to be deleted")


async def test_disconnect_removes_pending_pull(shared_server: StartServer, login: Dial, js: JetStreamClient) -> None:
    """Otherwise requests from disconnected clients would use up `max_waiting`."""
    await create_filled_stream(js, "LEFT", 0)
    await js.create_consumer("LEFT", "C", max_waiting=1)
    puller = await JetStreamClient(await login(shared_server(JETSTREAM), headers=True, no_responders=True)).open()
    await puller.pull("LEFT", "C")

    async def has_waiting_pulls(count: int) -> bool:
        return bool((await js.api("CONSUMER.INFO.LEFT.C"))["num_waiting"] == count)

    await eventually(lambda: has_waiting_pulls(1), what="the pending pull")
    await puller.client.aclose()
    await eventually(lambda: has_waiting_pulls(0), within_s=20, what="the pending pull to be removed")


async def test_concurrent_creation_respects_limits(js: JetStreamClient) -> None:
    """Consumers that are still being created count toward the limits."""
    await create_filled_stream(js, "FULL", 0, max_consumers=5)
    await create_filled_stream(js, "QUEUE", 0, retention="workqueue")
    replies = {}
    for number in range(20):
        config = {"durable_name": f"C{number}", "ack_policy": "explicit"}
        for stream, extra in (("FULL", {}), ("QUEUE", {"filter_subject": f"QUEUE.{number % 3}"})):
            body = json.dumps({"stream_name": stream, "config": config | extra}).encode()
            replies[await js.send(f"$JS.API.CONSUMER.CREATE.{stream}.C{number}", body)] = stream
    errors = Counter()
    for _ in range(40):
        message = await js.client.expect_message()
        errors[replies[message.subject], message.json().get("error", {}).get("err_code", 0)] += 1
    assert errors == {("FULL", 0): 5, ("FULL", 10026): 15, ("QUEUE", 0): 3, ("QUEUE", 10100): 17}
