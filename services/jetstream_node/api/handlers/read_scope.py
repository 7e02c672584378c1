"""Checks API requests against the subscribe permissions that the router attached to them.

The stream worker checks pulls and direct gets, and routers check deliveries.

See `docs/design/identity.md#stream-reads`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Final

from msgspec import Raw, Struct

from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig, StreamSource
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.sources import list_sources
from natsfleet.jetstream_node.streams.subject_index import find_overlaps
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.subjects.tokens import covers, overlap
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import TARGET_KEY
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.untrusted_json import decode_json

_HEADER: Final = b"\r\nNatsfleet-Reader: "
_UNKNOWN: Final = "?"
_ALL: Final = ">"
_FULL_WILDCARD: Final = re.compile(r"(?<![^.])>(?![^.])")
_MQTT_COPY: Final = re.compile(r"\A\$MQTT\.r?msgs\.")
_MAY_BE_MQTT_COPY: Final = re.compile(r"(?:\$MQTT|\*)\.(?:(?:r?msgs|\*)\.(.+)|(>))")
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
        return not self._find_exceeding([_ALL])

    def check_unrestricted(self, action: str) -> None:
        """Require the permission to subscribe to everything."""
        self._check_filters([_ALL], action)

    def check_stored(self, subjects: Iterable[str]) -> None:
        """Check the subjects of stored messages. The error does not reveal them."""
        # In a stored subject `>` is a literal, which the same entries match as `*`.
        literals = [_FULL_WILDCARD.sub("*", subject) for subject in subjects] if self._sets else []
        if self._find_rejected(literals, deny_must_cover=True):
            raise self._build_error("the result includes a subject that the user may not subscribe to")

    async def check_subject_counts(self, counts: Raw | None) -> None:
        """Check the subjects in a page of stream info, and let other tasks run meanwhile."""
        if counts is not None and self._sets:
            await for_each_batch(list(decode_json(bytes(memoryview(counts)), dict[str, int])), self.check_stored)

    def check_lookup(self, subject_filter: str) -> None:
        """Reject a filter that selects no readable subject, so that the answer does not reveal whether one exists."""
        wanted = _MQTT_COPY.sub("", subject_filter or _ALL)
        for each in self._sets:
            if not any(overlap(entry, wanted) for entry in each.allow) or any(
                covers(entry, wanted) for entry in each.deny
            ):
                raise self._build_error(f"the user may not subscribe to {quote(wanted)}")

    def check_consumer(self, config: ConsumerConfig, stream: StreamConfig) -> None:
        """Check a valid consumer configuration."""
        if not self._sets:
            return
        filters = config.filter_subjects or [config.filter_subject or _ALL]
        if TARGET_KEY in config.metadata:
            self._check_filters(filters, "the filter of a consumer with dead letters")
        if self._find_unreadable_selections(self._find_exceeding(filters), stream):
            raise self._build_selection_error("the consumer")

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
        self._check_sources(list_sources(config), streams)

    def _check_sources(self, sources: Sequence[StreamSource], streams: Mapping[str, Stream]) -> None:
        """Compare the filters of all sources at once, and report the first source that fails."""
        exceeding = self._find_exceeding([_ALL, *(subject for source in sources for subject in _list_filters(source))])
        by_origin = defaultdict[str, set[str]](set)
        for source in sources:
            if _copies_local_subjects(source, streams):
                by_origin[source.name].update(exceeding.intersection(_list_filters(source)))
        unreadable = {
            name: self._find_unreadable_selections(filters, streams[name].config) for name, filters in by_origin.items()
        }
        for source in sources:
            label = f"the mirror or source {quote(source.name)}"
            if source.consumer.name:
                self._reject_exceeding([_ALL], exceeding, f"{label} with an existing consumer")
            if not _copies_local_subjects(source, streams):
                self._reject_exceeding(_list_filters(source), exceeding, label)
            elif not unreadable[source.name].isdisjoint(_list_filters(source)):
                raise self._build_selection_error(label)

    def _find_unreadable_selections(self, exceeding: Set[str], stream: StreamConfig) -> set[str]:
        """Return the filters that select unreadable subjects of the stream. Each message is checked again later."""
        if not exceeding:
            return set()
        has_other_subjects = stream.subject_transform is not None or bool(list_sources(stream))
        subjects = [_ALL] if has_other_subjects or self._is_unknown else stream.subjects
        return _select(list(exceeding), list(self._find_exceeding(subjects)), covering=False)

    def _check_filters(self, filters: Sequence[str], action: str) -> None:
        self._reject_exceeding(filters, self._find_exceeding(filters), action)

    def _reject_exceeding(self, filters: Iterable[str], exceeding: Set[str], action: str) -> None:
        for subject in filters:
            if subject in exceeding:
                raise self._build_error(f"{action} needs permission to subscribe to all of {quote(subject)}")

    def _find_exceeding(self, filters: Sequence[str]) -> set[str]:
        """Return the filters that match a subject which may not be read."""
        return self._find_rejected(filters, deny_must_cover=False)

    def _find_rejected(self, subjects: Sequence[str], *, deny_must_cover: bool) -> set[str]:
        """The stored copies of MQTT messages need the permission for the subjects of their topics."""
        originals = {subject: found for subject in subjects if (found := _find_mqtt_original(subject)) is not None}
        checked = [*subjects, *originals.values()]
        unlisted, denied = set[str](), set[str]()
        for each in self._sets:
            unlisted |= set(checked) - _select(checked, each.allow, covering=True)
            denied |= _select(checked, each.deny, covering=deny_must_cover)
        return {
            subject
            for subject in subjects
            if not denied.isdisjoint((subject, originals.get(subject)))
            or (subject in unlisted and not _MQTT_COPY.match(subject))
            or (originals.get(subject) in unlisted and subject.startswith("$MQTT."))
        }

    def _build_selection_error(self, action: str) -> ApiError:
        return self._build_error(f"{action} selects subjects that the user may not subscribe to; narrow its filter")

    def _build_error(self, cause: str) -> ApiError:
        text = f"permissions violation: {_UNKNOWN_TEXT if self._is_unknown else cause}"
        return ApiError(ErrorCode.BAD_REQUEST, text, code=_FORBIDDEN)


def _select(subjects: Sequence[str], entries: Sequence[str], *, covering: bool) -> set[str]:
    """Return the subjects that one of `entries` overlaps with or, with `covering`, covers."""
    return {subjects[index] for group in find_overlaps(entries, subjects, covering=covering) for index in group.right}


def _find_mqtt_original(subject: str) -> str | None:
    """If a subject or filter matches stored copies of MQTT messages, return the one that matches their topics."""
    found = _MAY_BE_MQTT_COPY.fullmatch(subject)
    return None if found is None else found[1] or found[2]


def _list_filters(source: StreamSource) -> list[str]:
    return [each.src or _ALL for each in source.subject_transforms] or [source.filter_subject or _ALL]


def _copies_local_subjects(source: StreamSource, streams: Mapping[str, Stream]) -> bool:
    """Return whether the source takes messages from a stream of the account and keeps their subjects."""
    is_local = not source.is_external and source.name in streams
    return is_local and not any(each.dest for each in source.subject_transforms)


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
