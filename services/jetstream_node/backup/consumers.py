"""Encodes the consumers of a backup, and builds the steps that restore them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeAlias

import msgspec
from msgspec.structs import replace

from natsfleet.jetstream_node.backup.adaptation import adapt_consumers
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig, encode_config
from natsfleet.jetstream_node.schema.decoding import decode_consumer_config
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_json
from natsfleet.shared.backup.archive import CONSUMERS, MAGIC, STATE, encode_entry
from natsfleet.shared.backup.consumers import (
    ConsumerState,
    Part,
    SavedConsumer,
    SplitConsumer,
    iter_parts,
)
from natsfleet.shared.backup.reader import ENTRY_BYTES_MAX
from natsfleet.shared.engine import commands
from natsfleet.shared.engine.documents import ConsumerConfigJson, ConsumerStateJson
from natsfleet.shared.engine.queries import CapturedStream, ConsumerBackup, LetterBackup, StreamState
from natsfleet.shared.wire.go_json.decoding import from_json
from natsfleet.shared.wire.go_json.encoding import encode_struct
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.json_text import encode_json, merge_objects


class CreateStep(msgspec.Struct, frozen=True, tag="create_consumer"):
    """Creates or updates a consumer during a restore. Nodes send the steps to each other in this form."""

    name: str
    config: ConsumerConfig
    created: str

    def to_command(self) -> commands.Command[object]:
        return commands.CreateConsumer(self.name, ConsumerConfigJson(encode_struct(self.config)), self.created)


class PositionStep(msgspec.Struct, frozen=True, tag="set_state"):
    """Sets a consumer's position. `state` is a `ConsumerState`."""

    name: str
    state: JsonObject

    def to_command(self) -> commands.Command[object]:
        return commands.SetState(self.name, ConsumerStateJson(encode_json(self.state)))


class LettersStep(msgspec.Struct, frozen=True, tag="add_dead_letters"):
    """Adds waiting dead letters. Only the nodes of a cluster that has stored format 13 know this step."""

    letters: list[JsonObject]
    """Each is a `LetterBackup`."""

    def to_command(self) -> commands.Command[object]:
        return commands.EndBatch(dead_letters=msgspec.convert(self.letters, list[LetterBackup]))


class HistoryStep(msgspec.Struct, frozen=True, tag="continue_history"):
    """Continues the history of the backup. Only the nodes of a cluster that has stored format 13 know this step."""

    history_hex: str

    def to_command(self) -> commands.Command[object]:
        return commands.EndBatch(history=bytes.fromhex(self.history_hex))


class SupplementsStep(msgspec.Struct, frozen=True, tag="add_supplements"):
    """Adds the IDs of removed messages and the due times of schedules. It also needs stored format 13."""

    supplements: list[str]
    """Each is in base64."""

    def to_command(self) -> commands.Command[object]:
        return commands.EndBatch(supplements=msgspec.convert(self.supplements, list[bytes]))


RestoreStep: TypeAlias = CreateStep | PositionStep | LettersStep | HistoryStep | SupplementsStep
RestorePhase: TypeAlias = Iterable[Iterable[RestoreStep]]
"""Series of steps. Each series runs in order, and different ones may run at the same time."""


def encode_saved_consumers(consumers: list[ConsumerBackup]) -> dict[str, bytes]:
    """Encode each consumer as a `SavedConsumer`, except for the temporary ones of mirrors and sources.

    This and the next two functions copy positions only with `bytes.join`, which lets other threads run.
    """
    return {
        consumer.name: b"".join(
            [b'{"config":', encode_json(encode_config(config)), b',"state":', *consumer.state.take_json(), b"}"]
        )
        for consumer in consumers
        if not (config := decode_consumer_config(consumer.config)).direct
    }


def encode_archive_head(state: StreamState, saved: Mapping[str, bytes], captured: CapturedStream) -> bytes:
    """Encode the entries before the messages. What only natsfleet restores joins the state, where others ignore it."""
    heads = [encode_entry(CONSUMERS + name, consumer) for name, consumer in saved.items()]
    encoded = encode_json(replace(state, consumer_count=len(heads)))
    if captured.dead_letters:
        encoded = merge_objects(encoded, msgspec.json.encode({"dead_letters": captured.dead_letters}))
    if captured.supplements:
        encoded = merge_objects(encoded, msgspec.json.encode({"supplements": captured.supplements}))
    if captured.history:
        encoded = merge_objects(encoded, msgspec.json.encode({"history": captured.history}))
    entry = encode_entry(STATE, encoded)
    if len(entry) > ENTRY_BYTES_MAX:
        cause = "the waiting dead letters are too large for an archive; use `natsfleet backup`"
        raise ApiError(ErrorCode.SNAPSHOT_FAILED, f"snapshot failed: {cause}")
    return b"".join([MAGIC, entry, *heads])


def add_saved_consumers(head: bytes, saved: Mapping[str, bytes]) -> bytes:
    """Add the field `consumers` to an encoded JSON object that has other fields."""
    members = [part for name, consumer in saved.items() for part in (b",", encode_json(name), b":", consumer)]
    return b"".join([head[:-1], b',"consumers":{', *members[1:], b"}}"])


def build_position_step(name: str, state: ConsumerState, *, part: Part = "") -> PositionStep:
    encoded = msgspec.to_builtins(state.resolve(), str_keys=True)
    return PositionStep(name, {**encoded, "part": part} if part else encoded)


def _build_position_steps(name: str, saved: SavedConsumer) -> Iterator[PositionStep]:
    try:
        yield from (build_position_step(name, state, part=part) for state, part in iter_parts(saved))
    except ValueError as error:
        raise invalid_json(str(error)) from None


def decode_configs(consumers: Iterable[tuple[str, SavedConsumer]]) -> dict[str, ConsumerConfig]:
    """Return the configurations by name, without the temporary consumers of mirrors and sources. May raise ApiError."""
    try:
        configs = {name: from_json(saved.config, ConsumerConfig) for name, saved in consumers}
    except ValueError as error:
        raise invalid_json(str(error)) from None
    return {name: config for name, config in configs.items() if not config.direct}


def plan_restore(
    consumers: Mapping[str, SavedConsumer], configs: Mapping[str, ConsumerConfig], stream: StreamConfig, *, now: str
) -> Iterator[RestorePhase]:
    """Yield the phases that restore consumers. `configs` is from `decode_configs`.

    All consumers are first created at the start of the stream, so that an interest stream retains every message.
    """

    def position(name: str, config: ConsumerConfig) -> Iterator[RestoreStep]:
        yield from _build_position_steps(name, consumers[name])
        if config != _from_start(config):
            yield CreateStep(name, config, now)

    configs = adapt_consumers(configs, stream)
    yield ([CreateStep(name, _from_start(config), now)] for name, config in configs.items())
    # While a position is incomplete, setting another one would release messages that its later parts need.
    split = {name for name in configs if isinstance(consumers[name], SplitConsumer)}
    yield [(step for name, config in configs.items() if name in split for step in position(name, config))]
    yield (position(name, config) for name, config in configs.items() if name not in split)


def _from_start(config: ConsumerConfig) -> ConsumerConfig:
    return replace(config, deliver_policy="all", opt_start_time="", inactive_threshold=0)
