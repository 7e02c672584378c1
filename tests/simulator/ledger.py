"""A stream from which nothing is removed, while it is scaled, moved and updated. It has a consumer and a mirror."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import trio

from tests.faults.history.clients import Recorder
from tests.faults.history.records import NEVER, Request, Stream
from tests.faults.history.streams import list_subjects
from tests.kit.eventually import every
from tests.kit.jetstream import JetStreamClient
from tests.simulator.cluster import CONNECTION_ERRORS, TIMEOUT_S, Cluster

LEDGER = Stream("LEDGER")
MIRROR = Stream("MIRROR")
CONSUMER = "WORKER"
PULL_INTERVAL_S = 0.5
_PULL = json.dumps({"batch": 100, "no_wait": True}).encode()
_REPLICATED = {"num_replicas": 3, "allow_direct": True, "metadata": {"natsfleet.stale_reads": "deny"}}


@dataclass
class _Revision:
    """An update of the stream. Its description is the index of this record."""

    sent_at: float
    succeeded_at: float = NEVER


class Ledger:
    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        self._cluster, self._recorder = cluster, recorder
        self._revisions = [_Revision(0, 0)]
        self._delivered: set[int] = set()
        self._confirmed_at: dict[int, float] = {}
        """When the ack of each message was confirmed."""
        self._failures: list[str] = []

    async def create(self, via: str) -> bool:
        stream = {"name": LEDGER.name, "subjects": list_subjects(LEDGER), "description": "0"}
        mirror = {"name": MIRROR.name, "mirror": {"name": LEDGER.name}}
        consumer = {"durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": 3 * 10**9}
        calls = {
            f"STREAM.CREATE.{LEDGER.name}": stream | _REPLICATED,
            f"STREAM.CREATE.{MIRROR.name}": mirror | _REPLICATED,
            f"CONSUMER.CREATE.{LEDGER.name}.{CONSUMER}": {"stream_name": LEDGER.name, "config": consumer},
        }
        return all([await self._cluster.change(via, call, body) for call, body in calls.items()])

    async def update(self, via: str, **changes: Any) -> bool:
        """Read the configuration and write it back with these changes, as the CLI does."""
        if (config := await self._read_config(via)) is None:
            return False
        config |= changes | {"description": str(len(self._revisions))}
        self._revisions.append(revision := _Revision(self._recorder.now()))
        if await self._cluster.change(via, f"STREAM.UPDATE.{LEDGER.name}", config):
            revision.succeeded_at = self._recorder.now()
        return revision.succeeded_at < NEVER

    async def _read_config(self, via: str) -> dict[str, Any] | None:
        return (await self._cluster.request(via, f"$JS.API.STREAM.INFO.{LEDGER.name}")).get("config")

    async def check_revision(self, via: str) -> bool:
        """Record a failure if an update was undone. Return whether the stream has answered."""
        if (config := await self._read_config(via)) is None:
            return False
        found = int(config["description"])
        for number, later in enumerate(self._revisions):
            if self._revisions[found].succeeded_at < later.sent_at and later.succeeded_at < NEVER:
                self._failures.append(f"{LEDGER.name}: update {number} was undone, and the stream has that of {found}")
        return True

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
                self._delivered.add(number := int(message.payload))
                if self._confirmed_at.get(number, NEVER) < pulled_at:
                    self._failures.append(f"{LEDGER.name}: message #{number} was delivered after its confirmed ack")
                unconfirmed[await js.send(message.reply, b"+ACK")] = number
            elif message.subject == pull:
                pull = ""
            elif (acked := unconfirmed.pop(message.subject, None)) is not None and not message.header:
                self._confirmed_at.setdefault(acked, self._recorder.now())

    # Checks

    def list_acknowledged(self) -> list[Request]:
        return [each for each in self._recorder.history.requests if each.stream == LEDGER and each.has_succeeded]

    def has_delivered(self, messages: list[Request]) -> bool:
        return all(message.number in self._delivered for message in messages)

    def is_mirrored(self, messages: list[Request]) -> bool:
        """Return whether the latest read of the mirror has these messages."""
        *_, latest = (read for read in self._recorder.history.reads if read.stream == MIRROR)
        return all(message.number in latest.messages for message in messages)

    def list_failures(self) -> Iterator[str]:
        yield from self._failures
        by_seq: dict[int, Request] = {}
        for message in self.list_acknowledged():
            if (first := by_seq.setdefault(message.seq, message)) is not message:
                yield f"{LEDGER.name}: messages #{first.number} and #{message.number} have the sequence {message.seq}"
