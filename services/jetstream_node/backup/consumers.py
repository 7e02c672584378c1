"""Consumers in a backup, and the commands that restore them."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Final, TypeAlias

import msgspec

from services.jetstream_node.backup.archive import CONSUMERS, MAGIC, STATE, entry, varints
from services.jetstream_node.configs import Config
from services.jetstream_node.consumers.config import consumer_config, shown_consumer

JsonObject: TypeAlias = Mapping[str, Any]
Sequence: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
_FROM_START: Final = {"deliver_policy": "all", "opt_start_seq": 0, "opt_start_time": "", "inactive_threshold": 0}
_STATE_FILE_HEADER: Final = bytes((22, 2))


class SequencePair(msgspec.Struct, frozen=True):
    """A delivery's sequence in the consumer and in the stream."""

    consumer_seq: Sequence = 0
    stream_seq: Sequence = 0


class Pending(msgspec.Struct, frozen=True, rename="pascal"):
    """An unacknowledged message, with the consumer sequence of its first delivery."""

    sequence: Sequence = 0


class ConsumerState(msgspec.Struct, frozen=True):
    """A consumer's position. Maps are keyed by stream sequence; `pending` is None where it is not known."""

    delivered: SequencePair
    ack_floor: SequencePair
    pending: dict[int, Pending] | None = None
    redelivered: dict[int, int] = {}

    def resolved(self) -> ConsumerState:
        """With an unknown set of pending messages, delivery starts again at the ack floor."""
        if self.pending is not None:
            return self
        is_settled = self.delivered.consumer_seq == self.ack_floor.consumer_seq or bool(self.redelivered)
        return msgspec.structs.replace(self, delivered=self.delivered if is_settled else self.ack_floor, pending={})


class SavedConsumer(msgspec.Struct, frozen=True):
    """A consumer in a backup."""

    config: Config
    state: ConsumerState


def decode_state_file(data: bytes) -> ConsumerState:
    """Reads nats-server's `o.dat`, whose sequences are relative to the ack floor. Raises ValueError."""
    if not data.startswith(_STATE_FILE_HEADER):
        raise ValueError("a consumer's state has an unknown version")
    numbers = varints(data[len(_STATE_FILE_HEADER) :])

    def read() -> int:
        if (number := next(numbers, None)) is None:
            raise ValueError("a consumer's state is truncated")
        return number.value

    floor, delivered = SequencePair(read(), read()), SequencePair(read(), read())
    pending = {}
    if count := read():
        _base_time = read()
    for _ in range(count):
        seq, consumer_seq, _time = read(), read(), read()
        pending[(floor.stream_seq + seq) % (1 << 64)] = Pending((floor.consumer_seq + consumer_seq) % (1 << 64))
    redelivered = {(floor.stream_seq + read()) % (1 << 64): read() for _ in range(read())}
    return ConsumerState(delivered, floor, pending, redelivered)


def archive_head(state: JsonObject, consumers: list[JsonObject]) -> bytes:
    """The entries before the messages. `consumers` is the stream thread's answer to `states`."""
    heads = []
    for consumer in consumers:
        config = consumer_config(consumer["config"])
        if not config["direct"]:
            saved = json.dumps({"config": shown_consumer(config), "state": consumer["state"]})
            heads.append(entry(f"{CONSUMERS}{consumer['name']}", saved.encode()))
    return MAGIC + entry(STATE, json.dumps({**state, "consumer_count": len(heads)}).encode()) + b"".join(heads)


def set_state_order(name: str, state: ConsumerState) -> JsonObject:
    """The command that gives a consumer this position."""
    return {"set_state": {"name": name, "state": msgspec.to_builtins(state.resolved(), str_keys=True)}}


def restoring_orders(consumers: Mapping[str, SavedConsumer], *, now: str) -> Iterator[JsonObject]:
    """All consumers are first created at the start of the stream, so that an interest stream keeps every message."""
    configs = {name: consumer_config(saved.config) for name, saved in consumers.items()}
    configs = {name: config for name, config in configs.items() if not config["direct"]}
    for name, config in configs.items():
        yield {"create_consumer": {"name": name, "config": shown_consumer(config | _FROM_START), "created": now}}
    for name, config in configs.items():
        yield set_state_order(name, consumers[name].state)
        yield {"create_consumer": {"name": name, "config": shown_consumer(config), "created": now}}
