"""Writes to a stream, records what was acknowledged, and reads it back."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from tests.faults.damage.cells import StreamPlan
from tests.faults.damage.nodes import DAMAGED, REQUEST_S, SETTLE_S, ask, insist
from tests.kit.direct_gets import STALE, try_exchange
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.raw_client import Message

WORKER: Final = "worker"
BATCH: Final = 8
NO_MESSAGE: Final = 10037
_SEQUENCE: Final = re.compile(rb"Nats-Sequence: (\d+)")


@dataclass
class Ledger:
    """What the servers have acknowledged for one stream."""

    plan: StreamPlan
    messages: dict[int, bytes] = field(default_factory=dict)
    attempts: int = 0
    reused: list[int] = field(default_factory=list)
    """Sequences that were acknowledged a second time, for another message."""
    copied: int = 0
    """The last sequence when the store was last copied."""
    ack_floor: int = 0
    description: str = ""
    """The description from the last update, which the meta group stores."""

    @property
    def name(self) -> str:
        return self.plan.name

    def payload(self, attempt: int) -> bytes:
        return f"message {attempt} of {self.name} ".encode().ljust(200, b"x")

    def config(self) -> dict[str, Any]:
        placement = {"num_replicas": 3} if self.plan.role.has_other_copies else {"placement": {"tags": [DAMAGED]}}
        compression = "s2" if self.plan.is_compressed else "none"
        subjects = [f"{self.name}.*"]
        return {"name": self.name, "subjects": subjects, "allow_direct": True, "compression": compression, **placement}


async def create(js: JetStreamClient, ledger: Ledger) -> None:
    await insist(js, f"STREAM.CREATE.{ledger.name}", **ledger.config())
    config = {"durable_name": WORKER, "ack_policy": "explicit", "ack_wait": 10**9}
    await insist(js, f"CONSUMER.CREATE.{ledger.name}.{WORKER}", stream_name=ledger.name, config=config)


async def update(js: JetStreamClient, ledger: Ledger) -> None:
    description = f"after {len(ledger.messages)} messages"
    await insist(js, f"STREAM.UPDATE.{ledger.name}", **ledger.config(), description=description)
    ledger.description = description


async def try_publish(js: JetStreamClient, ledger: Ledger, *, within_s: float = REQUEST_S) -> bool:
    """Publish one message and return whether it was acknowledged."""
    ledger.attempts += 1
    payload = ledger.payload(ledger.attempts)
    answer = await try_exchange(js, f"{ledger.name}.{ledger.attempts % 3}", payload, within_s=within_s)
    ack = answer.json() if answer and answer.payload else {}
    if "error" in ack or "seq" not in ack:
        return False
    if ack["seq"] in ledger.messages:
        ledger.reused.append(ack["seq"])
    ledger.messages[ack["seq"]] = payload
    return True


async def publish(js: JetStreamClient, ledger: Ledger, count: int = BATCH) -> None:
    for _ in range(count):
        await eventually(lambda: try_publish(js, ledger), within_s=SETTLE_S, what=f"a PubAck from {ledger.name}")


async def work(js: JetStreamClient, ledger: Ledger) -> None:
    """Let the durable consumer acknowledge a few more messages."""
    target = ledger.ack_floor + BATCH // 2

    async def reaches_target() -> bool:
        for message in await _pull(js, ledger.name, WORKER, batch=BATCH // 2):
            await try_exchange(js, message.reply, b"+ACK", within_s=REQUEST_S)
        info = await insist(js, f"CONSUMER.INFO.{ledger.name}.{WORKER}")
        ledger.ack_floor = info["ack_floor"]["stream_seq"]
        return ledger.ack_floor >= target

    await eventually(reaches_target, within_s=SETTLE_S, what=f"acks in {ledger.name}")


async def lead(js: JetStreamClient, ledger: Ledger, node: str) -> None:
    """Make a node the stream's leader."""

    async def leads() -> bool:
        if (await ask(js, f"$JS.API.STREAM.INFO.{ledger.name}")).get("cluster", {}).get("leader") == node:
            return True
        await ask(js, f"$JS.API.STREAM.LEADER.STEPDOWN.{ledger.name}", placement={"preferred": node})
        return False

    await eventually(leads, within_s=SETTLE_S, what=f"{node} to lead {ledger.name}")


async def _pull(js: JetStreamClient, stream: str, consumer: str, *, batch: int) -> list[Message]:
    request = json.dumps({"batch": batch, "expires": 300_000_000}).encode()
    reply = await js.send(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", request)
    messages: list[Message] = []
    with trio.move_on_after(REQUEST_S):
        while len(messages) < batch:
            message = await js.client.expect_message(within_s=float("inf"))
            if message.reply.startswith(f"$JS.ACK.{stream}.{consumer}."):
                messages.append(message)
            elif message.subject == reply:
                break
    return messages


@dataclass
class Reading:
    """What one way of reading has revealed about the acknowledged messages."""

    ledger: Ledger
    method: str
    found: dict[int, bytes] = field(default_factory=dict)
    denied: set[int] = field(default_factory=set)
    """Messages that were skipped or said not to exist. An answer that is marked as stale may lack the newest ones."""

    @property
    def open(self) -> list[int]:
        """The messages about which the servers have said nothing, or only reported errors."""
        return sorted(self.ledger.messages.keys() - self.found.keys() - self.denied)

    @property
    def replaced(self) -> set[int]:
        """The sequences that hold another message than the acknowledged one."""
        return {seq for seq, payload in self.found.items() if self.ledger.messages.get(seq, payload) != payload}

    @property
    def garbled(self) -> list[int]:
        """The sequences that hold something that nobody published."""
        published = {self.ledger.payload(attempt + 1) for attempt in range(self.ledger.attempts)}
        return [seq for seq, payload in self.found.items() if payload not in published]

    def deny_up_to(self, seq: float) -> None:
        self.denied.update(skipped for skipped in self.open if skipped < seq)


async def read_with_consumer(js: JetStreamClient, reading: Reading) -> None:
    """Read the stream with a new consumer, as far as it delivers without delay."""
    stream = reading.ledger.name
    config = {"ack_policy": "none", "inactive_threshold": 60 * 10**9}
    name = (await ask(js, f"$JS.API.CONSUMER.CREATE.{stream}", stream_name=stream, config=config)).get("name")
    delivered = 0
    while name and reading.open and (messages := await _pull(js, stream, name, batch=len(reading.open))):
        for message in messages:
            seq, consumer_seq = map(int, message.reply.split(".")[5:7])
            if consumer_seq != (delivered := delivered + 1):
                return  # A leader change has lost deliveries, or repeats them.
            reading.found[seq] = message.payload
            reading.deny_up_to(seq)
    if name and reading.open:
        info = await ask(js, f"$JS.API.CONSUMER.INFO.{stream}.{name}")
        if info.get("num_pending") == 0 and info["delivered"]["consumer_seq"] == delivered:
            reading.deny_up_to(float("inf"))


async def read_with_direct_gets(js: JetStreamClient, reading: Reading) -> None:
    """Request each message by its sequence, until a request fails."""
    for seq in reading.open:
        answer = await try_exchange(
            js, f"$JS.API.DIRECT.GET.{reading.ledger.name}", b'{"seq": %d}' % seq, within_s=REQUEST_S
        )
        if answer and answer.header.startswith(b"NATS/1.0 404") and STALE not in answer.header:
            reading.denied.add(seq)
        elif answer and answer.payload:
            reading.found[seq] = answer.payload
        elif not answer:
            return


async def read_with_batch_get(js: JetStreamClient, reading: Reading) -> None:
    """Request all messages from the first open one on."""
    request = json.dumps({"seq": reading.open[0], "batch": 1000}).encode()
    reply = await js.send(f"$JS.API.DIRECT.GET.{reading.ledger.name}", request)
    with trio.move_on_after(REQUEST_S):
        while True:
            message = await js.client.expect_message(within_s=float("inf"))
            if message.subject != reply:
                continue
            if not (message.payload and (seq := _SEQUENCE.search(message.header))):
                is_end = message.header.startswith(b"NATS/1.0 404") or b"Nats-Num-Pending: 0\r\n" in message.header
                if is_end and STALE not in message.header:
                    reading.deny_up_to(float("inf"))
                return
            reading.found[int(seq[1])] = message.payload
            reading.deny_up_to(int(seq[1]))


async def read_with_api(js: JetStreamClient, reading: Reading) -> None:
    """Request each message from the leader, until a request fails."""
    for seq in reading.open:
        answer = await ask(js, f"$JS.API.STREAM.MSG.GET.{reading.ledger.name}", seq=seq)
        if "message" in answer:
            reading.found[seq] = b64decode(answer["message"].get("data", ""))
        elif answer.get("error", {}).get("err_code") == NO_MESSAGE:
            reading.denied.add(seq)
        elif not answer:
            return


READERS: Final = {
    "a new consumer": read_with_consumer,
    "direct gets": read_with_direct_gets,
    "a batch get": read_with_batch_get,
    "STREAM.MSG.GET": read_with_api,
}
