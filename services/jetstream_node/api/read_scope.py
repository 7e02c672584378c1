"""Checks API requests against the subscribe permissions that the router attached to them (ADR-0035).

The stream worker checks pulls and direct gets, and routers check deliveries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from services.jetstream_node.consumers.dead_letters import TARGET_KEY
from services.jetstream_node.consumers.filters import any_overlap
from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.stream_config import StreamConfig, StreamSource
from services.jetstream_node.streams.registry import Stream
from services.jetstream_node.streams.sources import list_sources
from services.shared.subjects.tokens import covers, matches, overlap
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote

_HEADER: Final = b"\r\nNatsfleet-Reader: "
_UNKNOWN: Final = "?"
_ALL: Final = ">"
_FORBIDDEN: Final = 403
_UNKNOWN_TEXT: Final = (
    "the account restricts stream reads, and the reader's subscribe permissions are unknown: it is connected to a "
    "nats-server, is a source in an account that does not restrict reads, or has too many permissions"
)


class _PermissionSet(Struct, frozen=True, kw_only=True):
    allow: tuple[str, ...]
    deny: tuple[str, ...]


class ReadScope:
    """The subjects that the sender of a request may read. Each check raises ApiError.

    A request without the header is in an account that does not restrict reads.
    """

    __slots__ = ("_is_unknown", "_sets")

    def __init__(self, headers: bytes) -> None:
        _, found, rest = headers.rpartition(_HEADER)
        value = rest.partition(b"\r\n")[0].decode(errors="replace") if found else ""
        self._is_unknown = _UNKNOWN in value.split(" ")
        self._sets = [_parse_set(text) for text in value.split(" | ")] if found and value != f"+{_ALL}" else []

    @property
    def is_unrestricted(self) -> bool:
        """Whether every subject may be read."""
        return self._covers(_ALL)

    def check_unrestricted(self, action: str) -> None:
        """Require the permission to subscribe to everything."""
        self._check_filters([_ALL], action)

    def check_stored(self, subjects: Iterable[str]) -> None:
        """Check the subjects of stored messages. The error does not reveal them."""
        if self._sets and not all(self._holds(subject, allows=matches, denies=matches) for subject in subjects):
            raise self._build_error("the result includes a subject that the user may not subscribe to")

    def check_lookup(self, subject_filter: str) -> None:
        """Reject a filter that selects no readable subject, so that the answer does not reveal whether one exists."""
        if not self._holds(subject_filter or _ALL, allows=overlap, denies=covers):
            raise self._build_error(f"the user may not subscribe to {quote(subject_filter or _ALL)}")

    def check_consumer(self, config: ConsumerConfig, stream: StreamConfig) -> None:
        """Check a valid consumer configuration."""
        filters = config.filter_subjects or [config.filter_subject or _ALL]
        if TARGET_KEY in config.metadata:
            self._check_filters(filters, "the filter of a consumer with dead letters")
        self._check_selection(filters, stream, "the consumer")

    def check_stream(self, config: StreamConfig, streams: Mapping[str, Stream]) -> None:
        """Check a valid configuration for a new stream, or for the one of that name in `streams`."""
        existing = streams.get(config.name)
        if not self._sets or (existing is not None and _has_same_message_flow(existing.config, config)):
            return
        # A copy under another subject escapes every later check, so it must not depend on what a stream holds today.
        if config.subject_transform is not None:
            self._check_filters([config.subject_transform.src or _ALL], "the source of subject_transform")
        if config.republish is not None:
            self._check_filters([config.republish.src or _ALL], "the source of republish")
        for source in list_sources(config):
            self._check_source(source, None if source.is_external else streams.get(source.name))

    def _check_source(self, source: StreamSource, origin: Stream | None) -> None:
        label = f"the mirror or source {quote(source.name)}"
        if source.consumer.name:
            self.check_unrestricted(f"{label} with an existing consumer")
        filters = [each.src or _ALL for each in source.subject_transforms] or [source.filter_subject or _ALL]
        if origin is None or any(each.dest for each in source.subject_transforms):
            self._check_filters(filters, label)
        else:
            self._check_selection(filters, origin.config, label)

    def _check_selection(self, filters: Sequence[str], stream: StreamConfig, action: str) -> None:
        """Check the part of the stream's subjects that the filters select. Each message is checked again later."""
        exceeding = [subject for subject in filters if not self._covers(subject)]
        if not exceeding:
            return
        has_other_subjects = stream.subject_transform is not None or bool(list_sources(stream))
        subjects = [_ALL] if has_other_subjects or self._is_unknown else stream.subjects
        if any_overlap(exceeding, [subject for subject in subjects if not self._covers(subject)]):
            raise self._build_error(f"{action} selects subjects that the user may not subscribe to; narrow its filter")

    def _check_filters(self, filters: Iterable[str], action: str) -> None:
        for subject in filters:
            if not self._covers(subject):
                raise self._build_error(f"{action} needs permission to subscribe to all of {quote(subject)}")

    def _covers(self, subject_filter: str) -> bool:
        return self._holds(subject_filter, allows=covers, denies=overlap)

    def _holds(self, subject: str, *, allows: Callable[[str, str], bool], denies: Callable[[str, str], bool]) -> bool:
        return all(
            any(allows(entry, subject) for entry in each.allow)
            and not any(denies(entry, subject) for entry in each.deny)
            for each in self._sets
        )

    def _build_error(self, cause: str) -> ApiError:
        text = f"permissions violation: {_UNKNOWN_TEXT if self._is_unknown else cause}"
        return ApiError(ErrorCode.BAD_REQUEST, text, code=_FORBIDDEN)


def _parse_set(text: str) -> _PermissionSet:
    words = text.split(" ")
    return _PermissionSet(
        allow=tuple(word[1:] for word in words if word.startswith("+")),
        deny=tuple(word[1:] for word in words if word.startswith("-")),
    )


def _has_same_message_flow(old: StreamConfig, new: StreamConfig) -> bool:
    return (
        old.subjects == new.subjects
        and old.subject_transform == new.subject_transform
        and old.republish == new.republish
        and list_sources(old) == list_sources(new)
    )
