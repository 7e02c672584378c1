"""Commands to the stream worker, and their results (`engine/streams/src/stream/commands.rs`)."""

from __future__ import annotations

from typing import TypeAlias, TypeVar

from msgspec import Struct

from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.fields import Call, Inline, JsonObject, Uint64
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.storage.queries import ConsumerView
from services.shared.engine.archives import SequenceRange

T = TypeVar("T")


class Command(Call[T], frozen=True):
    """A change to a stream that this node leads. Its JSON may be stored in the WAL."""


class LoadResult(Struct, frozen=True):
    """The stream's totals after a batch."""

    last_seq: int
    messages: int


class SourcePosition(Struct, frozen=True):
    """A source, by its index in the configuration, and the last origin sequence taken from it."""

    source: int
    seq: int


class PurgeResult(Struct, frozen=True):
    """The number of messages removed."""

    purged: int


class PauseResult(Struct, frozen=True, omit_defaults=True):
    """The response to `CONSUMER.PAUSE`."""

    paused: bool
    pause_until: str
    pause_remaining: int = 0


class Update(Command[object], frozen=True, tag="update"):
    """Replace the stream's configuration."""

    config: Inline[StreamConfig]


class Purge(Command[PurgeResult], frozen=True, tag="purge"):
    """Remove messages. Also the body of `STREAM.PURGE`."""

    go_type = "JSApiStreamPurgeRequest"

    seq: Uint64 = 0
    filter: str = ""
    keep: Uint64 = 0


class DeleteMessage(Command[object], frozen=True, tag="delete_message"):
    """Remove one message. Also the body of `STREAM.MSG.DELETE`. The stream worker rejects a missing `seq`."""

    go_type = "JSApiMsgDeleteRequest"

    seq: Uint64 | None = None
    no_erase: bool = False


class CreateConsumer(Command[ConsumerView], frozen=True, tag="create_consumer"):
    """Create or update a consumer."""

    name: str
    config: ConsumerConfig
    created: str


class DeleteConsumer(Command[object], frozen=True, tag="delete_consumer"):
    """Delete a consumer."""

    name: str


class Pause(Command[PauseResult], frozen=True, tag="pause"):
    """Pause a consumer, or resume it if `pause_until` is empty or past."""

    name: str
    pause_until: str = ""


class Reset(Command[ConsumerView], frozen=True, tag="reset"):
    """Restart delivery at `seq`, or after the ack floor if it is 0."""

    name: str
    seq: int = 0


class Unpin(Command[object], frozen=True, tag="unpin"):
    """Unpin the client of a priority group."""

    name: str
    group: str


class EndPulls(Command[object], frozen=True, tag="end_pulls"):
    """Tell the waiting pull requests of a deleted stream that their consumers are gone."""


class SetState(Command[object], frozen=True, tag="set_state"):
    """Set a consumer's position. `state` is in backup format."""

    name: str
    state: JsonObject


class AttachSource(Command[object], frozen=True, tag="follow"):
    """Accept the messages of the source with this `key` on the subject `deliver`. A gap is reported under `link`."""

    link: int
    key: int
    deliver: str
    identity: str
    label: str
    after_seq: int
    takes_acks: bool


class EndBatch(Command[LoadResult], frozen=True, tag="end_batch"):
    """Finish a restored or imported batch: remove sequences and advance sources."""

    remove: list[SequenceRange]
    sources: list[SourcePosition]


RestoreCommand: TypeAlias = CreateConsumer | SetState
