"""JetStream requests as the load generator's `api` and `flood` loads take them. This module does no I/O.

`{n}` stands for the number of the operation. Stream `S{n}` has the subjects `s{n}.>`, and consumer `c{n}` of stream
`S0` has the filter `s0.{n}`.
"""

from __future__ import annotations

import json
from dataclasses import dataclass

from bench.kit.api_client import API_PREFIX

IN_FLIGHT = 16
PAYLOAD = "x" * 128


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """A request, text that its response must contain, and optionally a delete that follows it."""

    subject: str
    expected: str
    body: str = ""
    delete: str = ""

    def numbered(self, number: int) -> Operation:
        """Return this operation with `number` in place of `{n}`."""
        subject, body, delete = (text.replace("{n}", str(number)) for text in (self.subject, self.body, self.delete))
        return Operation(subject=subject, expected=self.expected, body=body, delete=delete)

    def timed(self, seconds: float, *, cycle: int = 1, in_flight: int = IN_FLIGHT) -> list[str]:
        """Return the load that repeats the numbers below `cycle` for `seconds`, after a short warm-up."""
        # A consumer that is created and deleted needs a name that no other operation in flight has.
        numbers = [] if self.delete else ["--cycle", str(cycle)]
        return [*self._load(in_flight), *numbers, "--seconds", str(seconds), "--warmup", str(seconds / 5)]

    def counted(self, numbers: range, *, in_flight: int = IN_FLIGHT) -> list[str]:
        """Return the load that runs once for each of `numbers`, which must not be empty."""
        if not numbers:
            raise ValueError("a counted load needs at least one operation")
        return [*self._load(in_flight), "--first", str(numbers.start), "--messages", str(len(numbers))]

    def flood(self, seconds: float, *, burst: int) -> list[str]:
        """Return the load that sends bursts for `seconds`."""
        return ["flood", *self._request(), "--burst", str(burst), "--seconds", str(seconds)]

    def _request(self) -> list[str]:
        return ["--subject", self.subject, "--body", self.body]

    def _load(self, in_flight: int) -> list[str]:
        delete = ["--delete", self.delete] if self.delete else []
        return ["api", *self._request(), "--expect", self.expected, *delete, "--in-flight", str(in_flight)]


def _api(call: str, expected: str, body: object = None, *, delete: str = "") -> Operation:
    return Operation(
        subject=API_PREFIX + call,
        expected=expected,
        body="" if body is None else json.dumps(body),
        delete=delete and API_PREFIX + delete,
    )


def create_stream(replicas: int, **settings: object) -> Operation:
    """Return the operation that creates a file stream."""
    config = {"name": "S{n}", "subjects": ["s{n}.>"], "num_replicas": replicas, **settings}
    return _api("STREAM.CREATE.S{n}", '"config":', config)


def publish(subject: str) -> Operation:
    """Return the operation that publishes 128 bytes and waits for the ack."""
    return Operation(subject=subject, body=PAYLOAD, expected='"seq":')


ACCOUNT_INFO = _api("INFO", '"streams":')
STREAM_INFO = _api("STREAM.INFO.S{n}", '"state":')
CONSUMER_INFO = _api("CONSUMER.INFO.S0.c{n}", '"delivered":')
MESSAGE_GET = _api("STREAM.MSG.GET.S0", '"data":', {"seq": 1})
STREAM_BY_SUBJECT = _api("STREAM.NAMES", '["S', {"subject": "s{n}.x"})
LIST_STREAMS = _api("STREAM.LIST", '"state":')
DELETE_STREAM = _api("STREAM.DELETE.S{n}", '"success":true')
CREATE_CONSUMER = _api(
    "CONSUMER.DURABLE.CREATE.S0.c{n}",
    '"config":',
    {"stream_name": "S0", "config": {"durable_name": "c{n}", "ack_policy": "explicit", "filter_subject": "s0.{n}"}},
)
# The kind of consumer that clients create for ordered reads.
CREATE_AND_DELETE_CONSUMER = _api(
    "CONSUMER.CREATE.S0.e{n}",
    '"config":',
    {"stream_name": "S0", "config": {"name": "e{n}", "ack_policy": "none", "mem_storage": True, "num_replicas": 1}},
    delete="CONSUMER.DELETE.S0.e{n}",
)
