"""A stream from which nothing is removed, while it is scaled, moved and updated. It has a consumer, and can have copies."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

import trio

from tests.faults.history.clients import CONNECTION_ERRORS, Recorder
from tests.faults.history.records import NEVER, FaultKind, Request, Stream
from tests.faults.history.streams import list_subjects
from tests.kit.eventually import every
from tests.kit.jetstream import JetStreamClient, header_block
from tests.simulator.cluster import TIMEOUT_S, Cluster
from tests.simulator.devices import MqttPublish
from tests.simulator.marks import LeftOutError, action
from tests.simulator.nodes import Node
from tests.simulator.streams import ARCHIVE, LEDGER, MIRROR, SIZE_LIMIT, Scaled
from tests.simulator.waivers import Waivers

CONSUMER = "WORKER"
PULL_INTERVAL_S = 0.5
_NEVER_STORED = header_block("Nats-Expected-Last-Sequence: 999999999")
_PULL = json.dumps({"batch": 100, "no_wait": True}).encode()
_CONFIGS = {
    LEDGER: {"subjects": list_subjects(LEDGER), "description": "0", "max_msg_size": SIZE_LIMIT},
    MIRROR: {"mirror": {"name": LEDGER.name}},
    ARCHIVE: {"sources": [{"name": LEDGER.name}]},
}


@dataclass
class _Revision:
    """An update of the stream. Its description is the index of this record."""

    sent_at: float
    succeeded_at: float = NEVER


class _Stored(NamedTuple):
    """A device repeats a message under the same number, so the stream can have it at several sequences."""

    number: int
    seq: int


class Ledger:
    def __init__(self, cluster: Cluster, recorder: Recorder, waivers: Waivers) -> None:
        self._cluster, self._recorder, self._waivers = cluster, recorder, waivers
        self._revisions = [_Revision(0, 0)]
        self._config: dict[str, Any] = {}
        """The configuration in the latest response."""
        self._delivered: dict[int, set[int]] = {}
        """The sequences at which the consumer has found each message."""
        self._confirmed_at: dict[_Stored, float] = {}
        """When the ack of each message was confirmed."""
        self._repeated: dict[_Stored, float] = {}
        """The same for the messages that were delivered again afterwards."""
        self._undone: list[str] = []
        self.may_have_lost_tail = False
        waivers.on_waived = self._forget_acks

    async def create(self, via: str) -> bool:
        calls = {
            f"STREAM.CREATE.{stream.name}": self._cluster.build_config(stream) | _CONFIGS[stream]
            for stream in self._cluster.streams.values()
            if stream in _CONFIGS
        }
        has_streams = all([await self._cluster.change(via, call, body) for call, body in calls.items()])
        return has_streams and await self._create_consumer(via)

    async def _create_consumer(self, via: str) -> bool:
        config = {"durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": 3 * 10**9}
        body = {"stream_name": LEDGER.name, "config": config}
        return await self._cluster.change(via, f"CONSUMER.CREATE.{LEDGER.name}.{CONSUMER}", body)

    # Updates

    @action
    async def update(self, stream: Scaled, via: Node) -> None:
        await self.send_update(via.name)

    @action
    async def move(self, stream: Scaled, via: Node, avoided: Node) -> None:
        await self.send_update(via.name, placement={"tags": [f"not-{avoided.name}"]})

    @action
    async def scale(self, stream: Scaled, via: Node, replicas: int) -> None:
        if self._waivers.has_damaged and replicas < 3:
            raise LeftOutError("the stream could keep only a replica whose damage nobody has noticed")
        self._waivers.on_replicas_given_up(stream, is_unreplicated=replicas == 1)
        # Unlike the CLI, this does not depend on an answer from the stream's leader.
        await self._write_config(via.name, self._config | {"num_replicas": replicas})

    async def send_update(self, via: str, **changes: Any) -> bool:
        """Read the configuration and write it back with these changes, as the CLI does."""
        if not await self._read_config(via):
            return False
        return await self._write_config(via, self._config | changes)

    async def _read_config(self, via: str) -> bool:
        info = await self._cluster.request(via, f"$JS.API.STREAM.INFO.{LEDGER.name}")
        self._config = info.get("config", self._config)
        return "config" in info

    async def _write_config(self, via: str, config: dict[str, Any]) -> bool:
        config |= {"description": str(len(self._revisions)), "max_msg_size": SIZE_LIMIT - len(self._revisions)}
        self._revisions.append(revision := _Revision(self._recorder.now()))
        if await self._cluster.change(via, f"STREAM.UPDATE.{LEDGER.name}", config):
            revision.succeeded_at, self._config = self._recorder.now(), config
        return revision.succeeded_at < NEVER

    async def check_revision(self, via: str) -> str:
        """Record a failure if an update was undone. Return why the stream does not enforce its configuration yet."""
        if not await self._read_config(via):
            return "it has no info"
        too_large = bytes(self._config["max_msg_size"] + 1 - len(_NEVER_STORED))
        answer = await self._cluster.request(via, list_subjects(LEDGER)[0], too_large, headers=_NEVER_STORED)
        if "exceeds maximum" not in answer["error"]["description"]:
            return f"a message that is too large gets {answer}"
        found = int(self._config["description"])
        for number, later in enumerate(self._revisions):
            if self._revisions[found].succeeded_at < later.sent_at and later.succeeded_at < NEVER:
                self._undone.append(f"{LEDGER.name}: update {number} was undone, and the stream has that of {found}")
        return ""

    async def reset(self, via: str) -> bool:
        """Give the stream three replicas anywhere. One update cannot change both."""
        if not await self._read_config(via):
            return False
        if self.may_have_lost_tail and not await self._create_consumer(via):
            return False
        if self._config.get("placement") and not await self._write_config(via, self._config | {"placement": None}):
            return False
        return await self._write_config(via, self._config | {"num_replicas": 3})

    # The consumer

    async def consume(self, via: str) -> None:
        """Fetch and acknowledge messages until cancelled."""
        async for _ in every(PULL_INTERVAL_S):
            with suppress(*CONNECTION_ERRORS):
                async with self._cluster.client(via) as js:
                    async for _ in every(PULL_INTERVAL_S):
                        with trio.fail_after(TIMEOUT_S):
                            await self._fetch(js)

    async def _fetch(self, js: JetStreamClient) -> None:
        pulled_at, unconfirmed = self._recorder.now(), {}
        pull = await js.send(f"$JS.API.CONSUMER.MSG.NEXT.{LEDGER.name}.{CONSUMER}", _PULL)
        while pull or unconfirmed:
            message = await js.client.expect_message()
            if message.payload:
                stored = _Stored(int(message.payload), seq=int(message.reply.split(".")[-4]))
                self._delivered.setdefault(stored.number, set()).add(stored.seq)
                if self._confirmed_at.get(stored, NEVER) < pulled_at:
                    self._repeated[stored] = self._confirmed_at[stored]
                unconfirmed[await js.send(message.reply, b"+ACK")] = stored
            elif message.subject == pull:
                pull = ""
            elif (acked := unconfirmed.pop(message.subject, None)) is not None and not message.header:
                self._confirmed_at.setdefault(acked, self._recorder.now())

    # Checks

    def _forget_acks(self, stream: Stream, since: float) -> None:
        """The stream may have lost the end of its log from this time on."""
        if stream != LEDGER:
            return
        self.may_have_lost_tail = True
        self._confirmed_at = {stored: at for stored, at in self._confirmed_at.items() if at < since}
        self._repeated = {stored: at for stored, at in self._repeated.items() if at < since}

    def list_acknowledged(self) -> list[Request]:
        return [each for each in self._recorder.history.requests if each.stream == LEDGER and each.has_succeeded]

    def list_undelivered(self, messages: list[Request]) -> list[int]:
        return [message.number for message in messages if message.number not in self._delivered]

    def list_uncopied(self, copy: Stream, messages: list[Request]) -> list[int]:
        """Return the messages that the latest read of the copy lacks."""
        *_, latest = (read for read in self._recorder.history.reads if read.stream == copy)
        return [message.number for message in messages if message.number not in latest.messages]

    def list_failures(self) -> Iterator[str]:
        yield from self._undone
        for stored in self._repeated:
            yield f"{LEDGER.name}: message #{stored.number} was delivered after its confirmed ack"
        for number, seqs in self._delivered.items():
            if len(seqs) > 1 and not self._may_be_stored_twice(self._recorder.history.requests[number]):
                yield f"{LEDGER.name}: message #{number} is stored at the sequences {sorted(seqs)}"
        by_seq: dict[int, Request] = {}
        for message in self.list_acknowledged():
            # A PUBACK has no sequence.
            if message.seq and (first := by_seq.setdefault(message.seq, message)) is not message:
                yield f"{LEDGER.name}: messages #{first.number} and #{message.number} have the sequence {message.seq}"

    def _may_be_stored_twice(self, message: Request) -> bool:
        """The ID of a QoS 2 message is forgotten with the end of the log, or when a clock ends the duplicate window."""
        if not isinstance(message.operation, MqttPublish):
            return False
        has_fast_clock = any(fault.kind == FaultKind.CLOCK_FORWARD for fault in self._recorder.history.faults)
        return message.operation.qos == 1 or self.may_have_lost_tail or has_fast_clock
