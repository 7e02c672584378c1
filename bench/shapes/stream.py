"""The requests that build the measured stream, and those that several operations share."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from bench.kit.api_client import API_PREFIX
from bench.shapes.answers import Answer, StreamState, WrongAnswerError, expect
from bench.shapes.connection import Connection, Fields, Headers, encode_fields, encode_publish
from bench.shapes.shapes import ALL_SUBJECTS, CONSUMER, GROUP_SIZE, STREAM, Shape, format_subject

INFO = f"STREAM.INFO.{STREAM}"
PAYLOAD = b"x" * 16
SECOND_NS = 1_000_000_000
DAY_NS = 86_400 * SECOND_NS
HELD = 100
"""How many unacknowledged messages an operation gets to acknowledge. Every consumer has at least as many messages."""
# Both servers drop publishes that queue up without bound.
_RUNS_IN_FLIGHT = 8
_CREATIONS_IN_FLIGHT = 32
_PULL_BATCH = 10_000
_SAMPLED_CONSUMERS = 10
_NO_RESPONDERS = "503"
_RETRY_PAUSE_S = 0.005
# These stand for the group and the run in the frames of one run. The second keeps its width, as it is in a header.
_GROUP_MARK, _RUN_MARK = "<group>", "<..run.>"


def format_id(seq: int) -> str:
    """Return the ID of a message in a shape that has IDs."""
    run, position = divmod(seq - 1, GROUP_SIZE)
    return f"{run:0{len(_RUN_MARK)}}-{position}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamClient:
    """A connection, and the stream that it works on."""

    connection: Connection
    shape: Shape
    replicas: int

    def config(self, **changes: object) -> Fields:
        """Return the stream's configuration with some fields changed."""
        return {
            "name": STREAM,
            "subjects": [ALL_SUBJECTS],
            "num_replicas": self.replicas,
            "max_msgs_per_subject": 1 if self.shape.is_bucket else -1,
            # nats-server's default is 1,000.
            "max_consumers": self.shape.consumers + 1000,
            "duplicate_window": DAY_NS,
            "allow_direct": True,
            "allow_rollup_hdrs": True,
            "allow_msg_ttl": True,
            "allow_atomic": True,
            "allow_batched": True,
            "allow_msg_schedules": True,
            **changes,
        }

    def build(self, *, headers: Headers | None = None, payload: bytes = PAYLOAD, **changes: object) -> list[str]:
        """Create and fill the stream. Return the ack subjects of HELD messages if the shape leaves any pending."""
        shape = self.shape
        self.connection.poll(f"STREAM.CREATE.{STREAM}", fields=self.config(**changes))
        self.wait_replicated()
        self.append(shape.messages, headers=headers, payload=payload)
        for first in range(0, shape.consumers, _CREATIONS_IN_FLIGHT):
            numbers = range(first, min(first + _CREATIONS_IN_FLIGHT, shape.consumers))
            for number in numbers:
                request = self.consumer_request(f"c{number}", filter_subject=shape.consumer_filter(number))
                self.connection.ask(f"{API_PREFIX}CONSUMER.CREATE.{STREAM}.c{number}", encode_fields(request))
            for _ in numbers:
                self.connection.receive().answer()
        held = []
        if shape.is_unacknowledged:
            held = list(itertools.islice(self.pull(CONSUMER, shape.messages), 0, None, shape.messages // HELD))
            expect("unacknowledged messages", self.consumer_info(CONSUMER).num_ack_pending, shape.messages)
        state = self.wait_replicated().state
        expect("messages", state.messages, shape.messages)
        expect("consumers", state.consumer_count, shape.consumers)
        return held

    def append(
        self, count: int, *, first_group: int = 0, headers: Headers | None = None, payload: bytes = PAYLOAD
    ) -> None:
        """Publish `count` messages, a multiple of GROUP_SIZE. Only the last of each run asks for an ack."""
        connection, last_seq = self.connection, self.state().last_seq
        template = b"".join(self._encode_run(headers or {}, payload))
        runs = count // GROUP_SIZE
        for run in range(runs + _RUNS_IN_FLIGHT):
            if run < runs:
                frames = template.replace(_GROUP_MARK.encode(), b"%d" % (first_group + run % self.shape.groups))
                run_id = format_id(last_seq + (run + 1) * GROUP_SIZE).partition("-")[0]
                connection.send(frames.replace(_RUN_MARK.encode(), run_id.encode()))
            if 0 < (acknowledged := run + 1 - _RUNS_IN_FLIGHT) <= runs:
                expect("sequence", connection.receive().answer().seq, last_seq + acknowledged * GROUP_SIZE)

    def _encode_run(self, headers: Headers, payload: bytes) -> Iterable[bytes]:
        for position in range(GROUP_SIZE):
            own: Headers = {"Nats-Msg-Id": f"{_RUN_MARK}-{position}"} if self.shape.has_ids else {}
            reply = self.connection.reply if position == GROUP_SIZE - 1 else ""
            yield encode_publish(
                format_subject(position, _GROUP_MARK), payload, reply=reply, headers={**own, **headers}
            )

    def publish(self, subject: str, headers: Headers | None = None, payload: bytes = PAYLOAD) -> Answer:
        """Publish a message that must be stored."""
        answer = self.connection.request(subject, payload, headers).answer()
        expect("stored", answer.seq > self.shape.messages and not answer.duplicate, True)
        return answer

    def state(self) -> StreamState:
        """Return the stream's state."""
        return self.connection.call(INFO).state

    def update(self, **changes: object) -> None:
        """Set the configuration to the original one with these changes."""
        self.connection.call(f"STREAM.UPDATE.{STREAM}", self.config(**changes))

    def delete(self, name: str = STREAM) -> None:
        """Delete a stream."""
        expect("success", self.connection.call(f"STREAM.DELETE.{name}").success, True)

    def wait_messages(self, messages: int) -> None:
        """Wait until the stream holds exactly this many messages."""
        self.connection.poll(INFO, lambda info: info.state.messages == messages)

    def wait_replicated(self, name: str = STREAM) -> Answer:
        """Wait until a stream has a leader and its followers have caught up, and return its info."""
        replicas = self.replicas
        return self.connection.poll(
            f"STREAM.INFO.{name}", lambda info: replicas == 1 or info.cluster.is_complete(replicas)
        )

    def wait_consumers(self) -> None:
        """Wait until a sample of the shape's consumers responds."""
        count = self.shape.consumers
        for number in range(0, count, max(count // _SAMPLED_CONSUMERS, 1)):
            self.connection.poll(f"CONSUMER.INFO.{STREAM}.c{number}")

    def consumer_request(self, name: str, **settings: object) -> Fields:
        """Return the request that creates or updates a durable pull consumer."""
        defaults = {"durable_name": name, "ack_policy": "explicit", "ack_wait": DAY_NS, "max_ack_pending": -1}
        return {"stream_name": STREAM, "config": defaults | settings}

    def put_consumer(self, name: str, **settings: object) -> Answer:
        """Create or update a durable pull consumer."""
        return self.connection.call(f"CONSUMER.CREATE.{STREAM}.{name}", self.consumer_request(name, **settings))

    def consumer_info(self, name: str) -> Answer:
        """Return the info of a consumer."""
        return self.connection.call(f"CONSUMER.INFO.{STREAM}.{name}")

    def delete_consumer(self, name: str) -> None:
        """Delete a consumer."""
        expect("success", self.connection.call(f"CONSUMER.DELETE.{STREAM}.{name}").success, True)

    def pull(self, name: str, count: int) -> Iterator[str]:
        """Pull `count` messages and yield their ack subjects."""
        for done in range(0, count, _PULL_BATCH):
            batch = min(_PULL_BATCH, count - done)
            subject, body = f"{API_PREFIX}CONSUMER.MSG.NEXT.{STREAM}.{name}", encode_fields({"batch": batch})
            # In a cluster of nats-server, a new consumer's subscription may reach this node after its creation.
            while (first := self.connection.request(subject, body)).status == _NO_RESPONDERS:
                time.sleep(_RETRY_PAUSE_S)
            for number in range(batch):
                if not (message := self.connection.receive() if number else first).reply:
                    raise WrongAnswerError(f"a pull from {name} got the status {message.status}")
                yield message.reply

    def hold(self, pending: Sequence[str]) -> Sequence[str]:
        """Return HELD ack subjects of the first consumer: `pending` from `build`, or else those of a new pull."""
        return pending or list(self.pull(CONSUMER, HELD))

    def acknowledge(self, subject: str, kind: bytes = b"+ACK") -> None:
        """Send an ack and wait for its confirmation."""
        expect("status of an ack", self.connection.request(subject, kind).status, "")
