"""The table of waiting states: how a client enters each, and how it goes on once the service is back."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from tests.differential.events.clients import MqttRecorder, NatsRecorder, Recorder, WebSocketRecorder
from tests.differential.events.site import RECOVERY_S, STREAM
from tests.differential.events.transcripts import header_fields
from tests.kit.eventually import eventually
from tests.kit.jetstream import header_block

HEARTBEAT_NS = 500 * 10**6
GROUP = "jobs"
PULL = {"ack_policy": "explicit", "ack_wait": 600 * 10**9}
PINNING = {**PULL, "priority_policy": "pinned_client", "priority_groups": [GROUP], "priority_timeout": 600 * 10**9}
PUSH = {"ack_policy": "none", "idle_heartbeat": HEARTBEAT_NS}
STALLING_MESSAGES, STALLING_BYTES = 12, 1 << 19

Step = Callable[[Any], Awaitable[None]]
"""Takes the state's recorder."""


async def _nothing(client: Recorder) -> None:
    """The client needs no more than its subscription."""


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """One way to wait. Each has a connection of its own, and a consumer if `consumer` has a configuration."""

    name: str
    consumer: Mapping[str, object] = field(default_factory=dict)
    recorder: type[Recorder] = NatsRecorder
    enter: Step = _nothing
    open_pulls: int = 0
    resume: Step = _nothing
    wanted: int = 1
    """The number of markers that serves the client."""
    published: int = 1
    """The number of markers that is published. A surplus shows a pull that gets more than it has asked for."""
    has_heartbeats: bool = False
    reconnects: bool = True

    @property
    def subject(self) -> str:
        """The subject of its markers."""
        return f"{STREAM}.{self.name}" if self.consumer else f"inbox.{self.name}"


async def _store(client: NatsRecorder, count: int, payload: bytes = b"job") -> None:
    async with client.site.operator() as js:
        for _ in range(count):
            ack = await js.publish(f"{STREAM}.{client.name}", payload)
            assert "error" not in ack, ack


async def _receive_job(client: NatsRecorder, **request: Any) -> None:
    await _store(client, 1)
    await client.pull(**request)
    await eventually(lambda: client.deliveries, within_s=RECOVERY_S, what=f"a job for {client.name}")


async def _pull_three_times(client: NatsRecorder) -> None:
    """The pending count of a status shows whether it is that of the first, largest or last pull, or their sum."""
    for batch in (2, 3, 1):
        await client.pull(batch=batch)


async def _pull_with_pin(client: NatsRecorder) -> None:
    await client.pull(group=GROUP, id=header_fields(client.deliveries[0])["Nats-Pin-Id"])


async def _get_pinned(client: NatsRecorder) -> None:
    """A standby waits too, and takes the marker if the pin is lost."""
    await _receive_job(client, group=GROUP)
    await client.pull(group=GROUP, inbox=client.unrecorded_inbox)


async def _wait_pinned(client: NatsRecorder) -> None:
    await _get_pinned(client)
    await _pull_with_pin(client)


async def _stand_by(client: NatsRecorder) -> None:
    await _store(client, 1)
    await client.pull(group=GROUP, inbox=client.unrecorded_inbox)
    await client.pull(group=GROUP)


async def _unpin(client: NatsRecorder) -> None:
    """This fails if the event has deleted the consumer."""
    async with client.site.operator() as js:
        await js.try_api(f"CONSUMER.UNPIN.{STREAM}.{client.name}", within_s=1, group=GROUP)


async def _await_heartbeat(client: NatsRecorder) -> None:
    await eventually(lambda: client.heartbeat, within_s=RECOVERY_S, what=f"a heartbeat for {client.name}")


async def _stall(client: NatsRecorder) -> None:
    await _store(client, STALLING_MESSAGES, bytes(STALLING_BYTES))
    await eventually(
        lambda: client.heartbeat and "Nats-Consumer-Stalled" in header_fields(client.heartbeat),
        within_s=RECOVERY_S,
        what="the consumer to stall",
    )


async def _answer_flow_control(client: NatsRecorder) -> None:
    client.answers_flow_control = True
    await client.publish(client.flow_control_reply)


async def _acknowledge(client: NatsRecorder) -> None:
    await client.publish(client.deliveries[0].reply, b"+ACK", reply=client.inbox)


async def _open_atomic_batch(client: NatsRecorder) -> None:
    headers = header_block("Nats-Batch-Id: atomic", "Nats-Batch-Sequence: 1")
    await client.publish(f"{STREAM}.{client.name}", reply=client.inbox, headers=headers)
    await eventually(lambda: client.responses, what="the atomic batch to open")


async def _commit_atomic_batch(client: NatsRecorder) -> None:
    headers = header_block("Nats-Batch-Id: atomic", "Nats-Batch-Sequence: 2", "Nats-Batch-Commit: 1")
    await client.publish(f"{STREAM}.{client.name}", reply=client.inbox, headers=headers)


async def _open_fast_batch(client: NatsRecorder) -> None:
    await client.publish(f"{STREAM}.{client.name}", reply=f"{client.inbox}.fast.10.fail.1.0.$FI")
    await eventually(lambda: client.responses, what="the fast batch to open")


async def _commit_fast_batch(client: NatsRecorder) -> None:
    await client.publish(f"{STREAM}.{client.name}", reply=f"{client.inbox}.fast.10.fail.2.2.$FI")


STATES = (
    State(name="one_pull", consumer=PULL, enter=NatsRecorder.pull, open_pulls=1, published=2),
    State(name="several_pulls", consumer=PULL, enter=_pull_three_times, open_pulls=3, wanted=6, published=7),
    State(name="max_bytes", consumer=PULL, enter=lambda client: client.pull(batch=100, max_bytes=4096), open_pulls=1),
    State(
        name="pull_heartbeats",
        consumer=PULL,
        enter=lambda client: client.pull(idle_heartbeat=HEARTBEAT_NS),
        open_pulls=1,
        has_heartbeats=True,
    ),
    State(
        name="partly_served",
        consumer=PULL,
        enter=lambda client: _receive_job(client, batch=3),
        open_pulls=1,
        wanted=2,
        published=3,
    ),
    State(name="pinned", consumer=PINNING, enter=_wait_pinned, open_pulls=2),
    State(name="pinned_and_busy", consumer=PINNING, enter=_get_pinned, open_pulls=1, resume=_pull_with_pin),
    State(name="standby", consumer=PINNING, enter=_stand_by, open_pulls=1, resume=_unpin),
    State(
        name="push_idle",
        consumer={**PUSH, "deliver_subject": "inbox.push_idle"},
        enter=_await_heartbeat,
        has_heartbeats=True,
    ),
    State(
        name="push_stalled",
        consumer={**PUSH, "deliver_subject": "inbox.push_stalled", "flow_control": True},
        enter=_stall,
        resume=_answer_flow_control,
    ),
    State(name="confirmed_ack", consumer=PULL, enter=_receive_job, resume=_acknowledge, published=0),
    State(name="atomic_batch", enter=_open_atomic_batch, resume=_commit_atomic_batch, published=0),
    State(name="fast_batch", enter=_open_fast_batch, resume=_commit_fast_batch, published=0),
    State(name="subscriber"),
    State(name="websocket", recorder=WebSocketRecorder),
    # nats-server may admit no MQTT client while one of three nodes is down.
    State(name="mqtt", recorder=MqttRecorder, reconnects=False),
)
