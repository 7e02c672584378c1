"""Apply the operations of one sequence to one target, and observe its messages and state."""

from __future__ import annotations

import base64
import re
import time
from collections.abc import Callable
from functools import partial

from tests.differential import tiering
from tests.differential.jetstream.connection import Connection
from tests.differential.jetstream.fields import SECOND
from tests.differential.jetstream.normalization import SUFFIX, normalize
from tests.differential.jetstream.operations import (
    Ack,
    Api,
    Consumer,
    Expire,
    Json,
    Leave,
    Operation,
    Publish,
    Pull,
    ReadAll,
    Restart,
    StepDown,
    Stream,
    Subscribe,
    Update,
)
from tests.differential.jetstream.targets import Target
from tests.kit.raw_client import Message

RESPONSE_TIMEOUT_S = 5.0
RECOVERY_TIMEOUT_S = 30.0
RETRY_S = 0.25
POLL_S = 0.02
READ_MESSAGES_MAX = 64
STREAM_DETAILS = {"deleted_details": True, "subjects_filter": ">"}
BATCH_END = re.compile(rb"NATS/1.0 409 (Batch Completed|Message Size Exceeds MaxBytes)")
PIN_ID = re.compile(rb"Nats-Pin-Id: (\S+)")


def _without_nulls(body: Json) -> Json:
    return {key: value for key, value in body.items() if value is not None}


def _info_call(stream: str, consumer: str = "") -> str:
    return f"CONSUMER.INFO.{stream}.{consumer}" if consumer else f"STREAM.INFO.{stream}"


class Driver:
    """One side of a running sequence. A step is `begin`, `wait`, any number of observations, then `end`."""

    def __init__(self, target: Target, run: int) -> None:
        self.target = target
        self.state: dict[str, Json] = {}
        """The latest info of each stream and consumer, by API call."""
        self._suffix = f"_q{run:07}"
        self._configs: dict[str, Json] = {}
        self._streams: set[str] = set()
        self._ack_subjects: list[str] = []
        self._pin = "none"
        self._sid = ""
        self._barriers: list[Callable[[], object]] = []
        self._probes: dict[str, str] = {}
        self._connect()

    def _connect(self) -> None:
        self.connection = Connection(self.target.server(), self._suffix)
        self._subscribed: set[str] = set()
        for number, subject in enumerate(("ADVISORY.STREAM", "ADVISORY.CONSUMER", "METRIC")):
            self.connection.subscribe(f"$JS.EVENT.{subject}.>", f"event{number}")
        self.connection.subscribe("copy.>", "republished")

    # Operations

    def begin(self, step: int, operation: Operation) -> None:
        """Send an operation without waiting, so that both sides process it concurrently."""
        self._sid = f"inbox{step}"
        match operation:
            case Stream(stream, config):
                self._configure_stream("CREATE", stream, config)
            case Update(stream, "", config):
                self._configure_stream("UPDATE", stream, self._configs.get(_info_call(stream), {}) | config)
            case Consumer(stream, consumer, config, request):
                self._configure_consumer(stream, consumer, config, request)
            case Update(stream, consumer, config):
                config = self._configs.get(_info_call(stream, consumer), {}) | config
                self._configure_consumer(stream, consumer, config, {"action": "update"})
            case Api(call, body, headers):
                self._send(f"$JS.API.{call}", body, headers)
                if self._is_served(call):
                    self._expect(bool)
            case Publish(subject, payload, headers, fast):
                self._send(subject, payload, headers, fast)
                if not fast and not any(info.get("config", {}).get("no_ack") for info in self.state.values()):
                    self._expect(bool)
            case Expire(subject):
                self._send(subject, "", {"Nats-TTL": "1s"})
                self._expect(bool)
                self._barriers.append(self._wait_expired)
            case Pull():
                self._pull(operation)
            case Ack(body, back) if self._ack_subjects:
                subject = self._ack_subjects[-1 - back % len(self._ack_subjects)]
                self._send(subject, body)
                # A consumer handles acks in order, and confirms one of an unknown type without acting on it.
                self._barrier(subject, "?")
            case Subscribe(subject, queue) if subject not in self._subscribed:
                self._subscribed.add(subject)
                self.connection.subscribe(subject, f"push{step}", queue)
            case Leave():
                self._leave()
            case Restart():
                self._restart()
            case StepDown(stream):
                self._step_down(stream)
            case ReadAll():
                self._read_all()
        self.connection.flush()

    def wait(self) -> None:
        """Wait until the server has processed the operation. A missing response shows in the comparison."""
        while self._barriers:
            self._barriers.pop(0)()

    def end(self) -> None:
        """Keep the ack subjects and pin ID of this step's messages, and discard the messages."""
        for _, messages in sorted(self.connection.received.items()):
            for message in messages:
                if message.reply.startswith("$JS.ACK."):
                    self._ack_subjects.append(message.reply)
                    if pin := PIN_ID.search(message.header):
                        self._pin = pin[1].decode()
        self.connection.received.clear()

    def adopt(self, other: Driver) -> None:
        """Continue the sequence of `other`, whose streams have been copied to this target."""
        self._configs, self._ack_subjects = dict(other._configs), list(other._ack_subjects)
        self._streams |= other._streams
        self.state, self._pin = other.state, other._pin

    def return_deliveries(self) -> None:
        """Make all unacknowledged messages due, as a restore does. Discard the advisories that this causes."""
        subjects = sorted(self._ack_subjects, key=lambda subject: int(subject.split(".")[5]))
        for body in ("-NAK", "-REQUEUE"):  # the second puts them into the order of the stream
            for reply in [self.connection.probe(subject, body) for subject in subjects]:
                self.connection.response(reply, RETRY_S)
        self.observe_settled()
        self.connection.received.clear()

    def wait_for_source_acks(self) -> None:
        """Update `state` once origins have removed what was copied, which takes a heartbeat. A stuck source never acks."""
        deadline = time.monotonic() + RESPONSE_TIMEOUT_S

        def is_acked(response: Json) -> bool:
            sourcing = [each for each in response.get("consumers", ()) if each["config"].get("sourcing")]
            return time.monotonic() > deadline or not any(each["num_ack_pending"] for each in sourcing)

        for stream in sorted(self._streams) if self.sources() else ():
            self._poll(f"$JS.API.CONSUMER.LIST.{stream}", is_acked)
        self.observe_settled()

    def wait_until_tiered(self) -> None:
        """Wait until only the streams without a tier use the disk, so that the next step reads from the tier."""
        if not self.target.has_tier:
            return

        def is_freed(account: Json) -> bool:
            return "storage" in account and account["storage"] <= self._count_untiered_bytes()

        self._poll("$JS.API.INFO", is_freed)

    def _count_untiered_bytes(self) -> int:
        """Return what the file streams without a tier add to the account's storage."""
        total = 0
        for info in self.state.values():
            config = info.get("config", {})
            if config.get("storage") == "file" and not tiering.is_tiered_stream(config):
                total += info["state"]["bytes"] * config["num_replicas"]
        return total

    def delete_streams(self, *, sparing: Driver | None = None) -> None:
        """Leave the target empty for the next sequence, or with only the streams that exist for another driver."""
        spared = {name for name in self._streams if sparing and "config" in sparing.state.get(_info_call(name), {})}
        for stream in sorted(self._streams - spared, reverse=True):
            self._poll(
                f"$JS.API.STREAM.DELETE.{stream}",
                lambda response: response.get("success") or response.get("error", {}).get("code") == 404,
            )

    def _is_served(self, call: str) -> bool:
        """Return False for the calls that nats-server leaves unanswered because their stream or consumer is missing."""
        match call.split("."):
            case ["DIRECT", "GET", stream, *_]:
                return bool(self.state.get(_info_call(stream), {}).get("config", {}).get("allow_direct"))
            case ["CONSUMER", "RESET", stream, consumer]:
                return "config" in self.state.get(_info_call(stream, consumer), {})
        return True

    def _send(self, subject: str, body: Json, headers: Json = None, fast: str = "") -> None:
        reply = f"{self.connection.inbox}.{self._sid}" + (f".{fast}.$FI" if fast else "")
        self.connection.subscribe(reply, self._sid)
        self.connection.publish(subject, reply, body, headers)

    def _expect(self, is_complete: Callable[[list[Message]], object], within_s: float = RESPONSE_TIMEOUT_S) -> None:
        replies = self.connection.received[self._sid]
        self._barriers.append(partial(self.connection.read_until, lambda: is_complete(replies), within_s))

    def _barrier(self, subject: str, body: str) -> None:
        self._barriers.append(partial(self.connection.response, self.connection.probe(subject, body), RETRY_S))

    def _configure_stream(self, verb: str, stream: str, config: Json) -> None:
        self._streams.add(stream)
        body = _without_nulls({"name": stream, "num_replicas": self.target.nodes} | config)
        if self.target.is_tiered:
            body = tiering.add_tier_to_stream(body)
        self._configure(f"STREAM.{verb}.{stream}", body, _info_call(stream), config)

    def _configure_consumer(self, stream: str, consumer: str, config: Json, request: Json) -> None:
        full = _without_nulls({"durable_name": consumer, "ack_policy": "explicit"} | config)
        body = {"stream_name": stream, "config": full} | request
        self._configure(f"CONSUMER.CREATE.{stream}.{consumer}", body, _info_call(stream, consumer), config)

    def _configure(self, call: str, body: Json, info_call: str, config: Json) -> None:
        def record() -> None:
            if any(b'"config"' in reply.payload for reply in self.connection.received[self._sid]):
                self._configs[info_call] = config

        self._send(f"$JS.API.{call}", body)
        self._expect(bool)
        self._barriers.append(record)

    def _pull(self, pull: Pull) -> None:
        subject, body = f"$JS.API.CONSUMER.MSG.NEXT.{pull.stream}.{pull.consumer}", pull.body
        if isinstance(body, dict):
            body = {key: self._pin if value == "$PIN" else value for key, value in _without_nulls(body).items()}
        self._send(subject, body)
        if "config" not in self.state.get(_info_call(pull.stream, pull.consumer), {}):
            return
        # A consumer handles pull requests in order, and rejects a malformed one at once.
        self._barrier(subject, "{")
        if isinstance(body, dict) and 0 < body.get("expires", 0) < SECOND:
            batch = body.get("batch") or 1
            self._expect(lambda replies: replies and (len(replies) == batch or not replies[-1].reply), 1.0)

    def _poll(self, subject: str, condition: Callable[[Json], object], body: Json = "") -> Json:
        """Repeat a request until its response meets the condition. Servers drop requests during elections."""
        deadline = time.monotonic() + RECOVERY_TIMEOUT_S
        within_s, response = RETRY_S, None
        while time.monotonic() < deadline:
            if message := self.connection.response(self.connection.probe(subject, body), within_s):
                response = message.json() if message.payload else normalize(message)
                if condition(response):
                    return response
                self.connection.read(POLL_S)
            else:
                within_s *= 1.5
        raise TimeoutError(f"{self.target.kind.name}: {subject} did not converge\nlast response: {response}")

    def _wait_expired(self) -> None:
        for ack in map(normalize, self.connection.received[self._sid]):
            if ack.get("seq"):
                subject, body = f"$JS.API.STREAM.MSG.GET.{ack['stream']}", {"seq": ack["seq"]}
                self._poll(subject, self._is_expired, body)

    @staticmethod
    def _is_expired(response: Json) -> bool:
        """Also true if the stream has raised the TTL to that of its delete markers."""
        return b"Nats-TTL: 1s" not in base64.b64decode(response.get("message", {}).get("hdrs", ""))

    def _leave(self) -> None:
        old = self.connection
        old.close()
        self._connect()
        self._poll("$JS.API.STREAM.NAMES", bool)
        self._poll(f"{old.inbox}.probe.0", lambda response: response.get("status") == "503")

    def _wait_for_leader(self, call: str, *, other_than: Json = None) -> Json:
        """`other_than` is earlier cluster info. Its leader counts again once it has been re-elected."""

        def term(cluster: Json) -> tuple[str, str]:
            return cluster.get("leader", ""), cluster.get("leader_since", "")

        def is_led(info: Json) -> bool:
            if "config" not in info:
                return bool(info.get("error", {}).get("code") == 404)
            cluster = info.get("cluster", {})
            current = all(replica["current"] for replica in cluster.get("replicas", []))
            is_new = cluster.get("leader") and term(cluster) != term(other_than or {})
            return bool(self.target.nodes == 1 or (current and is_new))

        return self._poll(f"$JS.API.{call}", is_led).get("cluster", {})

    def _restart(self) -> None:
        self.connection.close()
        self.target.stop()
        self._connect()
        for call in self._configs:
            self._wait_for_leader(call)
        self.connection.received.clear()  # Advisories of the recovery race with the new connection.

    def _step_down(self, stream: str) -> None:
        for call in self._configs:
            if stream in call.split(".") and (cluster := self._wait_for_leader(call)).get("replicas"):
                self._poll(f"$JS.API.{call.replace('INFO', 'LEADER.STEPDOWN')}", lambda reply: reply.get("success"))
                self._wait_for_leader(call, other_than=cluster)

    def _read_all(self) -> None:
        for stream in sorted(self._streams):
            if (state := self.state.get(_info_call(stream), {}).get("state")) and state["messages"]:
                for number in range(state["first_seq"], state["last_seq"] + 1)[:READ_MESSAGES_MAX]:
                    self._sid = f"stored:{stream.lower()}:{number}"
                    self._send(f"$JS.API.STREAM.MSG.GET.{stream}", {"seq": number})
                    self._expect(bool)

    # Observation

    def request_state(self) -> None:
        """Request the info of every stream and consumer that the sequence has created."""
        self._probes = {
            call: self.connection.probe(f"$JS.API.{call}", STREAM_DETAILS if call.startswith("STREAM") else "")
            for call in self._configs
        }
        self.connection.flush()

    def read_state(self) -> None:
        """Store the responses to `request_state` in `state`."""
        response = partial(self.connection.response, within_s=RESPONSE_TIMEOUT_S)
        self.state = {call: normalize(response(reply)) for call, reply in self._probes.items()}
        for info in self.state.values():
            # The paging fields follow from `num_subjects`, and would be reported ahead of the cause.
            info.pop("total", None)
            info.pop("limit", None)

    def observe_settled(self) -> None:
        """Update `state`, once the sources and mirrors have caught up."""
        deadline = time.monotonic() + RESPONSE_TIMEOUT_S
        while True:
            self.request_state()
            self.read_state()
            if not self.is_busy() or time.monotonic() > deadline:
                return
            self.connection.read(POLL_S)

    def messages(self) -> dict[str, list[Json]]:
        """Return this step's messages by channel. Order is defined only within a channel."""
        channels: dict[str, list[Json]] = {}
        for sid, messages in self.connection.received.items():
            for message in messages:
                channel = "reply" if sid == self._sid and sid.startswith("inbox") else sid
                if sid.startswith("event"):
                    if self._suffix not in message.subject or "LEADER_ELECTED" in message.subject:
                        continue
                    channel = SUFFIX.sub("", message.subject).removeprefix("$JS.EVENT.")
                elif self.target.nodes > 1 and BATCH_END.match(message.header):
                    channel += " end"  # A nats-server cluster sends it ahead of the batch's last message.
                channels.setdefault(channel, []).append(normalize(message))
        return channels

    def sources(self) -> list[Json]:
        """Return the info of all sources and mirrors."""
        links = (link for info in self.state.values() for link in (info.get("mirror"), *info.get("sources", [])))
        return [link for link in links if link]

    def is_busy(self) -> bool:
        """Return whether the state shows that a source or mirror has yet to connect or catch up."""
        return any("error" not in link and (link["lag"] or not link["active"]) for link in self.sources())
