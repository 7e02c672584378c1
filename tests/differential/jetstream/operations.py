"""The operations of a sequence as plain data, and their file format: one JSON object per line, `#` for comments."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, TypeAlias

import msgspec

Json: TypeAlias = Any
"""A request or response body. It has no schema because invalid bodies are part of the test."""


class _Tagged(
    msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, tag_field="op", tag=str.lower
):
    pass


class Stream(_Tagged):
    """Create a stream named S1 to S9. On a cluster, `num_replicas` defaults to 3."""

    stream: str
    config: Json = {}


class Consumer(_Tagged):
    """Create a consumer, by default durable with explicit acks. `request` holds `action` and `pedantic`."""

    stream: str
    consumer: str
    config: Json = {}
    request: Json = {}


class Update(_Tagged):
    """Merge `config` into the last accepted configuration of a stream or consumer. Null removes a field."""

    stream: str
    consumer: str = ""
    config: Json = {}


class Api(_Tagged):
    """Send a request to `$JS.API.<call>`. A string body is sent verbatim."""

    call: str
    body: Json = ""
    headers: dict[str, str] = {}


class Publish(_Tagged):
    """Publish a message. For a fast batch, `fast` is `<id>.<flow>.<gap mode>.<sequence>.<operation>`."""

    subject: str
    payload: str = ""
    headers: dict[str, str] = {}
    fast: str = ""


class Expire(_Tagged):
    """Publish a message with a TTL of one second and wait until the server removes it."""

    subject: str


class Pull(_Tagged):
    """Send a pull request. `$PIN` in the body stands for the latest pin ID."""

    stream: str
    consumer: str
    body: Json = ""


class Ack(_Tagged):
    """Respond to a delivery, counting `back` from the latest one. Does nothing before the first delivery."""

    body: str = "+ACK"
    back: int = 0


class Subscribe(_Tagged):
    """Subscribe to the deliver subject of a push consumer, unless already subscribed."""

    subject: str
    queue: str = ""


class Leave(_Tagged):
    """Replace the connection, abandoning its pull requests and push subscriptions."""


class Restart(_Tagged):
    """Stop all nodes gracefully and start them again."""


class StepDown(_Tagged):
    """Change the leader of a replicated stream and of its consumers."""

    stream: str


class ReadAll(_Tagged):
    """Read the stored messages of every stream."""


Operation: TypeAlias = (
    Stream | Consumer | Update | Api | Publish | Expire | Pull | Ack | Subscribe | Leave | Restart | StepDown | ReadAll
)


def label(operation: Operation) -> str:
    """Return the kind of an operation, without the names of streams and consumers."""
    match operation:
        case Api(call=call):
            return re.sub(r"\.S\d.*", "", call)
        case Update(consumer=consumer):
            return "consumer-update" if consumer else "stream-update"
        case Publish() if operation.fast:
            return "fast-batch"
        case Publish() if "Nats-Batch-Id" in operation.headers:
            return "atomic-batch"
    return type(operation).__name__.lower()


def encode(sequence: Sequence[Operation]) -> str:
    """Return the text of a sequence file."""
    return "".join(msgspec.json.format(msgspec.json.encode(each), indent=0).decode() + "\n" for each in sequence)


def decode(text: str) -> list[Operation]:
    """Parse a sequence file."""
    decoder = msgspec.json.Decoder(Operation)
    return [decoder.decode(line) for line in text.splitlines() if line.strip() and not line.startswith("#")]
