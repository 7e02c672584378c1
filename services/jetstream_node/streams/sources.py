"""The names and the stored form of mirrors and sources."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import StreamConfig, StreamSource
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.go_json.encoding import to_json
from natsfleet.shared.wire.json_text import encode_json


class SourceKey(NamedTuple):
    """Identifies a source within its stream, whatever its start position and encoding."""

    name: str
    api: str
    consumer: str
    filter_subject: str
    transforms: tuple[str, ...]


def build_key(source: StreamSource) -> SourceKey:
    """Return the key of a source."""
    transforms = tuple([subject for each in source.subject_transforms for subject in (each.src, each.dest)])
    return SourceKey(source.name, source.external.api, source.consumer.name, source.filter_subject, transforms)


def list_sources(config: StreamConfig) -> list[StreamSource]:
    """Return a stream's sources, or its mirror as a one-element list."""
    return [config.mirror] if config.mirror is not None else list(config.sources)


def format_label(source: StreamSource) -> str:
    """Return the origin's name in `Nats-Stream-Source`, which tells apart streams of one name in several domains."""
    external = f":{short_hash(source.external.api)}" if source.is_external else ""
    consumer = f":C={short_hash(source.consumer.name)}" if source.consumer.name else ""
    return source.name + external + consumer


def canonicalize(source: StreamSource) -> StreamSource:
    """Return the source with the JSON keys of an API response, whichever empty values the client sent."""
    transforms = [replace(each, given_keys=dict.fromkeys(("src", "dest"))) for each in source.subject_transforms]
    external = replace(source.external, given_keys=dict.fromkeys(("api", "deliver") if source.is_external else ()))
    source = replace(source, subject_transforms=transforms, external=external, given_keys={})
    # Decoding the stored form must give an equal value, so `given_keys` lists exactly the encoded keys.
    return replace(source, given_keys=dict.fromkeys(to_json(source)))


def keep_encoding(sources: Sequence[StreamSource], stored: Sequence[StreamSource]) -> list[StreamSource]:
    """Canonicalize new sources, and return unchanged ones as `stored`.

    A source's progress and its consumer's name are keyed by its JSON, so another encoding would start it over.
    """
    known = {build_key(source): source for source in stored}
    return [_keep_encoding(source, known.get(build_key(source))) for source in map(canonicalize, sources)]


def _keep_encoding(source: StreamSource, old: StreamSource | None) -> StreamSource:
    if old is None:
        return source
    if old == source or canonicalize(old) == source:
        return old
    has_only_new_start = _encode_without_start(old) == _encode_without_start(source)
    return replace(source, external=old.external) if has_only_new_start else source


def _encode_without_start(source: StreamSource) -> bytes:
    return encode_json(to_json(canonicalize(replace(source, opt_start_seq=0, opt_start_time=""))))
