"""A request about streams, taken apart, and what its answers have in common."""

from __future__ import annotations

from typing import Any, Final, TypeVar

from msgspec import Struct

from services.jetstream_node.accounts import Account, Consumer, Stream
from services.jetstream_node.configs import Config
from services.jetstream_node.refusals import Refusal
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.times import rfc3339

T = TypeVar("T")

NAMES_PAGE: Final = 1024
LIST_PAGE: Final = 256

Payload = dict[str, Any]


class Request(Struct, frozen=True, kw_only=True):
    """Who asks for what. `words` are the parts of the subject that the call leaves open; `now_ns` is the wall clock."""

    account: Account
    words: tuple[str, ...]
    body: bytes
    now_ns: int
    headers: bytes = b""

    @property
    def now(self) -> str:
        """The time as answers have it."""
        return rfc3339(self.now_ns)

    def stream(self) -> Stream:
        """The stream that the subject names. Raises Refusal."""
        stream = self.account.streams.get(self.words[0])
        if stream is None:
            raise Refusal(ErrorCode.STREAM_NOT_FOUND)
        return stream

    def consumer(self) -> tuple[Stream, Consumer]:
        """The stream and the consumer that the subject names. Raises Refusal."""
        stream = self.stream()
        consumer = stream.consumers.get(self.words[1])
        if consumer is None:
            raise Refusal(ErrorCode.CONSUMER_NOT_FOUND)
        return stream, consumer


def page(found: list[T], offset: int, *, limit: int) -> tuple[Payload, list[T]]:
    """What a page says of itself, and the page."""
    at = min(max(offset, 0), len(found))
    return {"total": len(found), "offset": at, "limit": limit}, found[at : at + limit]


def consumer_info(stream: Stream, consumer: Consumer, view: Payload, config: Config, *, now: str) -> Payload:
    """What answers have of a consumer: `view` is what its stream says, `config` what is shown of its configuration."""
    info: Payload = {
        "stream_name": stream.name, "name": consumer.name, "created": consumer.created, "config": config,
    }  # fmt: skip
    info |= {name: view[name] for name in _CONSUMER_MEMBERS if name in view}
    info["ts"] = now
    return info | {name: view[name] for name in ("priority_groups", "reset_seq") if name in view}


_CONSUMER_MEMBERS: Final = (
    "delivered", "ack_floor", "num_ack_pending", "num_redelivered", "num_waiting", "num_pending", "cluster",
    "push_bound", "paused", "pause_remaining",
)  # fmt: skip
