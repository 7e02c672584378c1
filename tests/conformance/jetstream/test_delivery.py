"""Delivery options: priority groups, flow control, replay timing and ack types."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio

from tests.conftest import Dial, StartServer
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, JetStreamClient
from tests.kit.servers import Server

MILLISECOND_NS = 1_000_000
SECOND_NS = 1_000_000_000


@pytest.fixture
def server(shared_server: StartServer) -> Server:
    return shared_server(JETSTREAM)


@pytest.fixture
async def js(server: Server, login: Dial) -> JetStreamClient:
    """A JetStream API client."""
    return await JetStreamClient(await login(server, headers=True, no_responders=True)).open()


@pytest.fixture
async def other(server: Server, login: Dial) -> JetStreamClient:
    """A second JetStream API client."""
    return await JetStreamClient(await login(server, headers=True, no_responders=True)).open()


async def create_filled_stream(js: JetStreamClient, stream: str, count: int, **config: object) -> None:
    """Create a stream with `count` messages whose payloads are `1`, `2` and so on."""
    await js.create_stream(stream, **config)
    for number in range(1, count + 1):
        await js.publish(f"{stream}.a", str(number).encode())


async def get_consumer_info(js: JetStreamClient, stream: str, consumer: str) -> dict[str, Any]:
    return await js.api(f"CONSUMER.INFO.{stream}.{consumer}")


async def test_batch_completed_and_max_waiting_statuses(js: JetStreamClient) -> None:
    await create_filled_stream(js, "FULL", 1)
    await js.create_consumer("FULL", "C", max_waiting=1)
    await js.pull("FULL", "C", {"batch": 1, "max_bytes": 10_000, "expires": 5 * SECOND_NS})
    assert (await js.next_delivery()).payload == b"1"
    assert await js.next_status() == "409 Batch Completed"
    await js.pull("FULL", "C", {"batch": 1, "expires": 5 * SECOND_NS})
    await js.pull("FULL", "C", {"batch": 1, "expires": 5 * SECOND_NS})
    assert await js.next_status() == "409 Exceeded MaxWaiting"


async def test_pull_without_interest_is_skipped(js: JetStreamClient, other: JetStreamClient) -> None:
    await create_filled_stream(js, "LEFT", 1)
    await js.create_consumer("LEFT", "C")
    await other.client.send(b"PUB $JS.API.CONSUMER.MSG.NEXT.LEFT.C nobody.is.here 0\r\n\r\n")
    await other.client.ping_pong()
    await js.pull("LEFT", "C", {"batch": 1, "expires": 5 * SECOND_NS})
    # Delivery count, stream sequence, consumer sequence.
    assert (await js.next_delivery()).reply.split(".")[4:7] == ["1", "1", "1"]


async def test_in_progress_and_next_acks(js: JetStreamClient) -> None:
    await create_filled_stream(js, "WORK", 4)
    await js.create_consumer("WORK", "C")
    await js.pull("WORK", "C")
    first = await js.next_delivery()
    for _ in range(4):
        await js.ack(first, b"+WPI")
    assert (await get_consumer_info(js, "WORK", "C"))["num_ack_pending"] == 1
    await js.send(first.reply, b'+NXT {"batch": 2, "no_wait": true}')
    batch = [await js.next_delivery() for _ in range(2)]
    assert [message.payload for message in batch] == [b"2", b"3"]
    assert (await get_consumer_info(js, "WORK", "C"))["ack_floor"]["stream_seq"] == 1
    assert (await js.request("$JS.ACK.WORK.GONE.1.1.1.1.0")).header.startswith(b"NATS/1.0 503")


async def test_redelivery_backoff(js: JetStreamClient) -> None:
    await create_filled_stream(js, "WAITS", 1)
    backoff = [50 * MILLISECOND_NS, 150 * MILLISECOND_NS]
    await js.create_consumer("WAITS", "C", backoff=backoff, max_deliver=4)
    times = []
    for number in range(1, 5):
        # One message per pull, so that no redelivery can precede the consumer info.
        await js.pull("WAITS", "C")
        message = await js.next_delivery()
        assert message.reply.split(".")[4] == str(number)
        view = await get_consumer_info(js, "WAITS", "C")
        times.append(view["delivered"]["last_active"])
    assert len(set(times)) == 4
    assert view["config"]["ack_wait"] == backoff[0]


async def test_ack_sampling_metric(js: JetStreamClient) -> None:
    await create_filled_stream(js, "MEASURED", 1)
    await js.create_consumer("MEASURED", "C", sample_freq="100")
    await js.client.subscribe("$JS.EVENT.METRIC.CONSUMER.ACK.MEASURED.C", sid="metric")
    await js.pull("MEASURED", "C")
    message = await js.next_delivery()
    await js.client.send(f"PUB {message.reply} 0\r\n\r\n".encode())
    metric = json.loads((await js.client.expect_message()).payload)
    assert metric["type"] == "io.nats.jetstream.metric.v1.consumer_ack"
    assert (metric["stream"], metric["consumer"], metric["stream_seq"], metric["deliveries"]) == ("MEASURED", "C", 1, 1)
    assert metric["ack_time"] > 0


async def test_push_flow_control(js: JetStreamClient) -> None:
    await js.create_stream("WINDOW")
    for _ in range(60):
        await js.publish("WINDOW.a", b"x" * 50_000)
    await js.create_consumer(
        "WINDOW",
        "C",
        deliver_subject="window.in",
        ack_policy="none",
        flow_control=True,
        idle_heartbeat=200 * MILLISECOND_NS,
    )
    await js.client.send(b"SUB window.in window\r\n")
    flow_reply, messages = "", 0
    with trio.fail_after(20):
        while True:
            message = await js.client.expect_message()
            if message.header.startswith(b"NATS/1.0 100 FlowControl"):
                flow_reply = message.reply
                assert messages == 21
            elif not message.header.startswith(b"NATS/1.0 100 Idle"):
                messages += 1
            elif messages >= 42:  # A slow server can also send a heartbeat before the window is full.
                assert f"Nats-Consumer-Stalled: {flow_reply}".encode() in message.header
                break
    assert messages == 42
    await js.client.send(f"PUB {flow_reply} 0\r\n\r\n".encode())
    while messages < 60:
        message = await js.client.expect_message()
        if message.reply.startswith("$JS.FC."):
            await js.client.send(f"PUB {message.reply} 0\r\n\r\n".encode())
        messages += message.reply.startswith("$JS.ACK.")


async def test_deliver_group_requires_queue_subscriber(js: JetStreamClient, other: JetStreamClient) -> None:
    await create_filled_stream(js, "GROUP", 1)
    await other.client.subscribe("group.in", sid="plain")
    await js.create_consumer("GROUP", "C", deliver_subject="group.in", deliver_group="g")
    assert "push_bound" not in await get_consumer_info(js, "GROUP", "C")
    await js.client.send(b"SUB group.in g member\r\n")
    assert (await js.next_delivery()).payload == b"1"
    assert (await get_consumer_info(js, "GROUP", "C"))["push_bound"]
    config = {"durable_name": "C", "ack_policy": "explicit", "deliver_subject": "elsewhere", "deliver_group": "g"}
    await js.expect_api_error("CONSUMER.CREATE.GROUP.C", 10013, stream_name="GROUP", config=config)


async def test_replay_original_keeps_timing(js: JetStreamClient) -> None:
    await js.create_stream("RHYTHM")
    await js.publish("RHYTHM.a", b"1")
    with pytest.raises(AssertionError):
        await js.client.expect_message(within_s=0.4)
    await js.publish("RHYTHM.a", b"2")
    await js.create_consumer("RHYTHM", "C", replay_policy="original")
    started = trio.current_time()
    await js.pull("RHYTHM", "C", "2")
    assert (await js.next_delivery()).payload == b"1"
    assert (await js.next_delivery()).payload == b"2"
    assert trio.current_time() - started > 0.3


async def test_priority_group_validation(js: JetStreamClient) -> None:
    await create_filled_stream(js, "PRIOR", 2)
    await js.create_consumer("PRIOR", "C", priority_policy="overflow", priority_groups=["g"])
    for request, status in (
        ({"batch": 1}, "400 Bad Request - Priority Group missing"),
        ({"batch": 1, "group": "h"}, "400 Bad Request - Invalid Priority Group"),
        ({"batch": 1, "group": "g", "priority": 10}, "400 Bad Request - Priority must be between 0 and 9"),
        ({"batch": 1, "group": "g", "id": "x"}, "400 Bad Request - Not a Pinned Client Priority consumer"),
    ):
        await js.pull("PRIOR", "C", request)
        assert await js.next_status() == status
    await js.create_consumer("PRIOR", "P")
    await js.pull("PRIOR", "P", {"batch": 1, "min_pending": 5})
    assert await js.next_status() == "400 Bad Request - Not a Overflow Priority consumer"


async def test_overflow_policy_respects_min_pending(js: JetStreamClient) -> None:
    await create_filled_stream(js, "OVER", 2)
    await js.create_consumer("OVER", "C", priority_policy="overflow", priority_groups=["g"])
    pull_request = {"batch": 1, "group": "g", "min_pending": 3, "expires": 300 * MILLISECOND_NS}
    await js.pull("OVER", "C", pull_request)
    assert await js.next_status() == "408 Request Timeout"
    await js.publish("OVER.a", b"3")
    await js.pull("OVER", "C", {**pull_request, "expires": 30 * SECOND_NS})
    assert (await js.next_delivery()).payload == b"1"


async def test_prioritized_policy_serves_lowest_value_first(js: JetStreamClient, other: JetStreamClient) -> None:
    await js.create_stream("BEST")
    await js.create_consumer("BEST", "C", priority_policy="prioritized", priority_groups=["g"])
    pull_request = {"batch": 1, "group": "g", "expires": 5 * SECOND_NS}
    await js.pull("BEST", "C", {**pull_request, "priority": 1})
    await eventually(lambda: has_waiting_pulls(js, "BEST", "C", 1), what="the first request")
    await other.pull("BEST", "C", {**pull_request, "priority": 0})
    await eventually(lambda: has_waiting_pulls(other, "BEST", "C", 2), what="the second request")
    await other.send("BEST.a", b"1")
    assert {(await other.client.expect_message()).payload for _ in range(2)} == {b"1", b'{"stream":"BEST","seq":1}'}
    await other.publish("BEST.a", b"2")
    assert (await js.next_delivery()).payload == b"2"


async def has_waiting_pulls(js: JetStreamClient, stream: str, consumer: str, count: int) -> bool:
    return bool((await get_consumer_info(js, stream, consumer))["num_waiting"] == count)


async def test_pinned_client_is_served_until_unpinned(js: JetStreamClient, other: JetStreamClient) -> None:
    await create_filled_stream(js, "PIN", 3)
    await js.create_consumer(
        "PIN", "C", priority_policy="pinned_client", priority_groups=["g"], priority_timeout=5 * SECOND_NS
    )
    pull_request = {"batch": 1, "group": "g", "expires": 5 * SECOND_NS}
    await js.pull("PIN", "C", pull_request)
    first = await js.next_delivery()
    pin = first.header.split(b"Nats-Pin-Id: ")[1].split(b"\r\n")[0].decode()
    assert (await get_consumer_info(js, "PIN", "C"))["priority_groups"][0]["pinned_client_id"] == pin
    await other.pull("PIN", "C", {**pull_request, "id": "wrong"})
    assert await other.next_status() == "423 Nats-Pin-Id mismatch"
    await other.pull("PIN", "C", pull_request)
    await js.pull("PIN", "C", {**pull_request, "id": pin})
    assert (await js.next_delivery()).payload == b"2"
    await js.client.subscribe("$JS.EVENT.ADVISORY.CONSUMER.UNPINNED.PIN.C", sid="unpinned")
    await js.send("$JS.API.CONSUMER.UNPIN.PIN.C", b'{"group": "g"}')
    payloads = {message.subject: message.payload for message in [await js.client.expect_message() for _ in range(2)]}
    assert json.loads(payloads["$JS.EVENT.ADVISORY.CONSUMER.UNPINNED.PIN.C"])["reason"] == "admin"
    assert (await other.next_delivery()).payload == b"3"


async def test_direct_get_batch(js: JetStreamClient) -> None:
    await js.create_stream("READ", allow_direct=True)
    for number in range(1, 7):
        await js.publish(f"READ.{number % 3}", str(number).encode())

    async def read(**request: Any) -> list[Any]:
        await js.send("$JS.API.DIRECT.GET.READ", json.dumps(request).encode())
        results: list[Any] = []
        while True:
            message = await js.client.expect_message()
            if message.header.startswith((b"NATS/1.0 2", b"NATS/1.0 4")):
                return [*results, message.header.decode().split("\r\n")[0], *_fields(message.header)]
            results.append((message.payload, *_fields(message.header)))

    assert await read(batch=2, seq=2) == [
        (b"2", "Nats-Num-Pending: 4", "Nats-Last-Sequence: 0"),
        (b"3", "Nats-Num-Pending: 3", "Nats-Last-Sequence: 2"),
        "NATS/1.0 204 EOB",
        "Nats-Num-Pending: 3",
        "Nats-Last-Sequence: 3",
    ]
    results = await read(multi_last=["READ.0", "READ.1"])
    assert [item[0] for item in results[:2]] == [b"4", b"6"]
    assert results[2:] == [
        "NATS/1.0 204 EOB",
        "Nats-Num-Pending: 0",
        "Nats-Last-Sequence: 6",
        "Nats-UpTo-Sequence: 6",
    ]
    assert (await read(multi_last=["READ.9"]))[0] == "NATS/1.0 404 No Results"


def _fields(header: bytes) -> list[str]:
    names = ("Nats-Num-Pending", "Nats-Last-Sequence", "Nats-UpTo-Sequence")
    return [line for line in header.decode().split("\r\n") if line.startswith(names)]


async def test_filter_update_and_reset_recompute_pending(js: JetStreamClient) -> None:
    await js.create_stream("FILTER", consumer_limits={"max_ack_pending": 7, "inactive_threshold": 60 * SECOND_NS})
    for subject in "aab":
        await js.publish(f"FILTER.{subject}")
    created = await js.create_consumer("FILTER", "C", filter_subject="FILTER.a")
    assert (created["num_pending"], created["config"]["max_ack_pending"]) == (2, 7)
    assert created["config"]["inactive_threshold"] == 60 * SECOND_NS
    assert (await js.create_consumer("FILTER", "C", filter_subject="FILTER.b"))["num_pending"] == 1
    await js.create_consumer("FILTER", "R")
    reset = await js.api("CONSUMER.RESET.FILTER.R", seq=3)
    assert (reset["reset_seq"], reset["delivered"], reset["num_pending"]) == (
        3,
        {"consumer_seq": 0, "stream_seq": 2},
        1,
    )
