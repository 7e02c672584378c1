"""What the hub's copy of a template's stream takes from a site: the subjects, and the number of bytes.

The rules are metadata of the copy, and the engine applies them to each source that has the deliver prefix of a site.
They are no filter of the source, because the origin applies that, and because a new filter makes a source start over.
See docs/design/identity.md#what-a-site-stores.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Final

from msgspec import Struct, ValidationError, convert
from msgspec.structs import replace

from natsfleet.shared.config.declared_json import BUCKET_PREFIX, build_api_config
from natsfleet.shared.config.options.declarations import DeclaredField, StreamDeclaration
from natsfleet.shared.subjects.tokens import covers, overlap
from natsfleet.shared.wire.jetstream_values import INTO_KEY, SITE_BYTES_KEY, SITE_SUBJECTS_KEY
from natsfleet.shared.wire.untrusted_json import parse_json

ANY_SITE: Final = "{site}"
"""The engine replaces this with the name of a source's site, so the list is the same for all sites."""
EVERYTHING: Final = ">"

_DOMAIN_PLACEHOLDER: Final = "{{domain()}}"
_REFERENCE: Final = re.compile(r"\$(\d{1,3})|\{\{\s*wildcard\s*\(\s*(\d{1,3})\s*\)\s*\}\}", re.IGNORECASE)
_PARTITION: Final = re.compile(r"\{\{\s*partition\s*\(.*\)\s*\}\}", re.IGNORECASE)
_CACHED_COPIES: Final = 1024


class Transform(Struct, frozen=True):
    src: str = ""
    dest: str = ""


class Source(Struct, frozen=True):
    """The fields of a mirror or source that decide its subjects."""

    name: str = ""
    filter_subject: str = ""
    subject_transforms: tuple[Transform, ...] = ()
    external: object = None

    def list_filters(self) -> list[str]:
        """Return the filters of its consumer."""
        filters = [each.src for each in self.subject_transforms if each.src]
        return filters or [self.filter_subject or EVERYTHING]


class SubjectSettings(Struct, frozen=True):
    """The fields of a stream that decide its subjects."""

    name: str
    subjects: tuple[str, ...] = ()
    subject_transform: Transform | None = None
    mirror: Source | None = None
    sources: tuple[Source, ...] = ()


def read_subject_settings(declaration: StreamDeclaration) -> SubjectSettings:
    """A declaration with a malformed field has no settings here. The check of the declaration refuses it."""
    try:
        return convert(build_api_config(declaration), SubjectSettings)
    except ValidationError:
        return SubjectSettings(declaration.name)


def confine_copy(
    copy: StreamDeclaration, *, origin: str, site_streams: Iterable[StreamDeclaration], bytes_max: int, into: str = ""
) -> StreamDeclaration:
    """Add the rules to a copy, unless its `hub` block sets the same metadata keys.

    `site_streams` are those of the site `ANY_SITE`, and `origin` names the one that feeds the copy. `into` names the
    stream that it is merged into, if any.
    """
    declared = parse_json(next((each.json for each in copy.fields if each.name == "metadata"), b"{}"))
    if not isinstance(declared, dict):
        return copy  # The check of the declaration refuses it.
    subjects = _list_copy_subjects(origin, tuple(site_streams))
    rules = {SITE_SUBJECTS_KEY: " ".join(subjects), SITE_BYTES_KEY: str(bytes_max)}
    if into:
        rules[INTO_KEY] = into
    metadata = DeclaredField("metadata", json.dumps(rules | declared).encode(), copy.origin)
    others = [each for each in copy.fields if each.name != "metadata"]
    return replace(copy, fields=(*others, metadata))


def keep_earlier_subjects(existing: Mapping[str, str], wanted: Mapping[str, str]) -> dict[str, str]:
    """Return the `wanted` metadata of a copy that has the `existing` one.

    A site may still have unsent messages on subjects that have left the template. The copy keeps taking those, unless a
    present subject overlaps them, as it does when the operator narrows one.
    """
    if SITE_SUBJECTS_KEY not in wanted:
        return dict(wanted)
    subjects = _add_unrelated(wanted[SITE_SUBJECTS_KEY].split(), existing.get(SITE_SUBJECTS_KEY, "").split())
    return {**wanted, SITE_SUBJECTS_KEY: " ".join(subjects)}


@lru_cache(_CACHED_COPIES)
def _list_copy_subjects(origin: str, site_streams: tuple[StreamDeclaration, ...]) -> tuple[str, ...]:
    """A dead letter keeps its subject, so a stream can also hold those of the site's other streams."""
    streams = {each.name: read_subject_settings(each) for each in site_streams}
    own, others = list[str](), list[str]()
    for name, stream in streams.items():
        stored = _list_stored_subjects(stream, streams, visited=frozenset())
        subjects = [subject.replace(_DOMAIN_PLACEHOLDER, ANY_SITE) for subject in stored]
        if name == origin:
            own += subjects
        elif not name.startswith(BUCKET_PREFIX):
            others += subjects
    return tuple(_add_unrelated(own, others))


def _add_unrelated(subjects: Sequence[str], candidates: Iterable[str]) -> list[str]:
    """Add the candidates that overlap none of the subjects of any site, and thus let no site pose as another."""
    taken = [_widen_to_all_sites(subject) for subject in subjects]
    result = list(subjects)
    for candidate in candidates:
        widened = _widen_to_all_sites(candidate)
        if not any(overlap(widened, each) for each in taken):
            result.append(candidate)
    return list(dict.fromkeys(result))


def _widen_to_all_sites(subject: str) -> str:
    return ".".join("*" if ANY_SITE in token else token for token in subject.split("."))


def _list_stored_subjects(
    stream: SubjectSettings, streams: Mapping[str, SubjectSettings], *, visited: frozenset[str]
) -> list[str]:
    """Return filters that match every subject under which a stream stores its messages."""
    sources = stream.sources if stream.mirror is None else (stream.mirror,)
    subjects = list(stream.subjects)
    if not subjects and not sources:
        subjects.append(stream.name)
    visited |= {stream.name}
    for source in sources:
        selected = source.list_filters()
        is_declared = source.external is None and source.name in streams and source.name not in visited
        if is_declared and selected == [EVERYTHING]:
            selected = _list_stored_subjects(streams[source.name], streams, visited=visited)
        subjects += _transform_all(selected, source.subject_transforms)
    if stream.subject_transform is None:
        return subjects
    return _transform_all(subjects, [stream.subject_transform])


def _transform_all(subjects: Iterable[str], transforms: Sequence[Transform]) -> list[str]:
    results = list[str]()
    for subject in subjects:
        is_replaced = False
        for transform in transforms:
            source = transform.src or EVERYTHING
            if transform.dest and overlap(source, subject):
                results.append(_transform(subject, source=source, destination=transform.dest))
                is_replaced |= covers(source, subject)
        if not is_replaced:
            results.append(subject)
    return results


def _transform(subject: str, *, source: str, destination: str) -> str:
    """Return a filter that matches what a transform makes of the subjects of the filter `subject`."""
    tokens = subject.split(".")
    captured, rest = dict[int, str](), EVERYTHING
    for index, pattern in enumerate(source.split(".")):
        token = tokens[index] if index < len(tokens) else EVERYTHING
        if pattern == "*":
            captured[len(captured) + 1] = "*" if token == EVERYTHING else token
        elif pattern == EVERYTHING:
            rest = ".".join(tokens[index:]) or EVERYTHING
    result = list[str]()
    for token in destination.replace(_DOMAIN_PLACEHOLDER, ANY_SITE).split("."):
        if found := _REFERENCE.fullmatch(token):
            result.append(captured.get(int(found[1] or found[2]), "*"))
        elif _PARTITION.fullmatch(token):
            result.append("*")
        elif token.startswith("{{"):
            # The other functions can make any number of tokens.
            return ".".join([*result, EVERYTHING])
        else:
            result.append(rest if token == EVERYTHING else token)
    return ".".join(result)
