"""The fields of JetStream responses that the operations check. This module does no I/O."""

from __future__ import annotations

import msgspec
from msgspec import Struct, field


class WrongAnswerError(Exception):
    """The server refused a request, or its answer differs from what the shape implies."""


class Refusal(Struct, frozen=True):
    """The `error` of a response."""

    err_code: int = 0
    description: str = ""


class StreamState(Struct, frozen=True):
    """The `state` of a stream."""

    messages: int = 0
    size: int = field(default=0, name="bytes")
    first_seq: int = 0
    last_seq: int = 0
    consumer_count: int = 0
    deleted: list[int] = []


class Replica(Struct, frozen=True):
    """A follower, as its leader sees it."""

    name: str
    current: bool = False
    lag: int = 0


class Group(Struct, frozen=True):
    """The `cluster` of a stream or a consumer."""

    leader: str = ""
    raft_group: str = ""
    replicas: list[Replica] = []

    @property
    def hosts(self) -> set[str]:
        """The names of the leader and the followers."""
        return {self.leader, *(replica.name for replica in self.replicas)}

    def is_complete(self, replicas: int) -> bool:
        """Return whether there are a leader and `replicas` - 1 followers that have caught up."""
        followers = self.replicas
        return bool(self.leader) and len(followers) == replicas - 1 and all(f.current and not f.lag for f in followers)


class StoredMessage(Struct, frozen=True):
    """The `message` of a get."""

    seq: int = 0


class Answer(Struct, frozen=True):
    """Any JSON response. A field that the response lacks has its default."""

    error: Refusal | None = None
    state: StreamState = StreamState()
    cluster: Group = Group()
    message: StoredMessage = StoredMessage()
    streams: list[msgspec.Raw] | int | None = None
    total: int = 0
    storage: int = 0
    success: bool = False
    initiated: bool = False
    purged: int = 0
    paused: bool = False
    num_pending: int = 0
    num_ack_pending: int = 0
    deliver_subject: str = ""
    seq: int = 0
    duplicate: bool = False
    count: int = 0
    val: str = ""

    @property
    def listed_streams(self) -> list[msgspec.Raw]:
        """The entries of a page of streams. Account info has a number in the same field."""
        return self.streams if isinstance(self.streams, list) else []


def decode_answer(payload: bytes) -> Answer:
    """Decode a response. Raise WrongAnswerError if it is an error or not JSON."""
    try:
        answer = msgspec.json.decode(payload, type=Answer)
    except msgspec.DecodeError as error:
        raise WrongAnswerError(f"cannot decode {payload[:200]!r}: {error}") from None
    if answer.error is not None:
        raise WrongAnswerError(f"{answer.error.description} ({answer.error.err_code})")
    return answer


def expect(what: str, found: object, wanted: object) -> None:
    """Raise WrongAnswerError unless `found` equals `wanted`."""
    if found != wanted:
        raise WrongAnswerError(f"{what}: wanted {wanted!r}, found {found!r}")
