"""Consumers in a backup, and their positions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from natsfleet.shared.backup.archive import read_varints
from natsfleet.shared.engine.native import split_consumer
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_values import Sequence, SequencePair
from natsfleet.shared.wire.untrusted_json import decode_json

_SPLIT_FROM_BYTES: Final = 128 << 10
_STATE_FILE_HEADER: Final = bytes((22, 2))


class Pending(msgspec.Struct, frozen=True, rename="pascal"):
    """An unacknowledged message, with the consumer sequence of its first delivery."""

    sequence: Sequence = 0
    timestamp: int = 0


class ConsumerState(msgspec.Struct, frozen=True):
    """A consumer's position. Maps are keyed by stream sequence; `pending` is None where it is not known."""

    delivered: SequencePair
    ack_floor: SequencePair
    pending: dict[int, Pending] | None = None
    redelivered: dict[int, int] = {}
    ordered: JsonObject | msgspec.UnsetType = msgspec.UNSET
    """The exact position of a consumer that is ordered by key. Only the stream worker reads it."""
    initial: JsonObject | msgspec.UnsetType = msgspec.UNSET
    """The messages with which a `last_per_subject` consumer has yet to start. Only the stream worker reads it."""

    def resolve(self) -> ConsumerState:
        """Return a state with a known pending set. If the set is unknown, delivery restarts at the ack floor."""
        if self.pending is not None:
            return self
        is_settled = self.delivered.consumer_seq == self.ack_floor.consumer_seq or bool(self.redelivered)
        return msgspec.structs.replace(self, delivered=self.delivered if is_settled else self.ack_floor, pending={})


class SavedConsumer(msgspec.Struct, frozen=True):
    """A consumer in a backup. Any server release may have written `config`, so only a restore decodes it."""

    config: JsonObject
    state: ConsumerState


class SplitConsumer(SavedConsumer, frozen=True):
    """A consumer with many pending messages. `state` has the first of them, and each of `later_parts` the next ones."""

    later_parts: list[bytes]


Part: TypeAlias = Literal["", "first", "middle", "last"]
"""The place of a part among those of its position. It is empty if the position is whole."""


class PositionPart(NamedTuple):
    state: ConsumerState
    part: Part


def decode_saved_consumer(data: bytes, *, may_split: bool) -> SavedConsumer:
    """Decode a consumer of a backup. Raise ValueError if it is invalid."""
    if may_split and len(data) > _SPLIT_FROM_BYTES:
        config, first, *later = split_consumer(data)
        if later:
            return SplitConsumer(decode_json(config, JsonObject), decode_json(first, ConsumerState), later)
    return decode_json(data, SavedConsumer)


def decode_state_file(data: bytes) -> ConsumerState:
    """Decode nats-server's `o.dat`, whose sequences are relative to the ack floor.

    Raise ValueError if it is invalid.
    """
    if not data.startswith(_STATE_FILE_HEADER):
        raise ValueError("a consumer's state has an unknown version")
    numbers = read_varints(data[len(_STATE_FILE_HEADER) :])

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


def iter_parts(saved: SavedConsumer) -> Iterator[PositionPart]:
    """Yield the parts of a consumer's position. Raise ValueError if one is invalid."""
    if not isinstance(saved, SplitConsumer):
        yield PositionPart(saved.state, "")
        return
    yield PositionPart(saved.state, "first")
    for number, part in enumerate(saved.later_parts, 1):
        yield PositionPart(decode_json(part, ConsumerState), "last" if number == len(saved.later_parts) else "middle")
