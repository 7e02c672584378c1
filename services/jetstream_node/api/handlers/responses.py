"""Bodies of API responses, without their `type`. Stream info and consumer info are in `schema.info`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeVar

from msgspec import UNSET, Raw, Struct, UnsetType

from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.schema.info import ConsumerInfo, StreamInfo
from natsfleet.shared.engine.queries import StoredMessage, StreamState
from natsfleet.shared.wire.jetstream_values import ErrorInfo
from natsfleet.shared.wire.json_text import encode_json, merge_objects

T = TypeVar("T")

NAMES_PAGE: Final = 1024
LIST_PAGE: Final = 256


class Empty(Struct, frozen=True):
    """A response that has only its type."""


class Failure(Struct, frozen=True):
    error: ErrorInfo


class Success(Struct, frozen=True):
    success: bool = True


class Initiated(Struct, frozen=True):
    initiated: bool = True


class Purged(Struct, frozen=True, kw_only=True, omit_defaults=True):
    success: bool = False
    purged: int


class Paging(Struct, frozen=True):
    total: int = 0
    offset: int = 0
    limit: int = 0


class StreamPage(Paging, frozen=True, kw_only=True):
    """A page of names or infos."""

    streams: Sequence[str | StreamInfo] | None
    missing: list[str] | UnsetType = UNSET
    """The streams whose leader did not respond."""


class ConsumerPage(Paging, frozen=True, kw_only=True):
    """A page of names or infos."""

    consumers: Sequence[str | ConsumerInfo]
    missing: Sequence[str] | UnsetType = UNSET
    """The names of the consumers of a stream that is offline."""


class IncompletePageError(ApiError):
    """A listing cannot be complete. Its response has what is known beside the error, because clients ignore `missing`."""

    def __init__(self, err_code: int, description: str = "", *, page: StreamPage | ConsumerPage) -> None:
        super().__init__(err_code, description)
        self.page = page


class FoundMessage(Struct, frozen=True):
    message: StoredMessage


class SnapshotStarted(Struct, frozen=True):
    config: Raw
    state: StreamState


class RestoreStarted(Struct, frozen=True):
    deliver_subject: str


class NotReset(Struct, frozen=True):
    """The field that a failed `CONSUMER.RESET` has beside its error."""

    reset_seq: int = 0


class Rescued(Struct, frozen=True, kw_only=True, omit_defaults=True):
    error: ErrorInfo | None = None
    server: str
    server_id: str
    prev_quorum: int = 0
    new_quorum: int = 0


def paginate(items: Sequence[T], offset: int, *, limit: int) -> tuple[Paging, Sequence[T]]:
    """Return the paging fields of a response and the items on the requested page."""
    start = min(max(offset, 0), len(items))
    return Paging(len(items), start, limit), items[start : start + limit]


def encode_typed(response_type: str, *parts: Struct | bytes) -> bytes:
    """Encode a response that has the fields of all `parts`. Bytes are an encoded object."""
    head = b'{"type":"io.nats.jetstream.api.v1.%b_response"}' % response_type.encode()
    return merge_objects(head, *[part if isinstance(part, bytes) else encode_json(part) for part in parts])
