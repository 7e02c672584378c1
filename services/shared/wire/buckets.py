"""Tells buckets from ordinary streams, whose names may also start with `KV_` or `OBJ_`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple, TypeAlias

StreamKind: TypeAlias = Literal["stream", "keys", "objects"]


class _Convention(NamedTuple):
    kind: StreamKind
    name_prefix: str
    subject_prefix: str


_CONVENTIONS: Final = (_Convention("keys", "KV_", "$KV."), _Convention("objects", "OBJ_", "$O."))


def classify_stream(name: str, *, subjects: Sequence[str], origins: Sequence[str]) -> StreamKind:
    """A bucket has a bucket's name. It also has a bucket's subjects, or else none and a bucket as its origin."""
    for each in _CONVENTIONS:
        if not name.startswith(each.name_prefix):
            continue
        if any(subject.startswith(each.subject_prefix) for subject in subjects):
            return each.kind
        if not subjects and any(origin.startswith(each.name_prefix) for origin in origins):
            return each.kind
    return "stream"


def classify_config(config: Mapping[str, Any]) -> StreamKind:
    """Like `classify_stream`, for the JSON of a stream's configuration."""
    sources = [config["mirror"]] if config.get("mirror") else config.get("sources") or []
    origins = [source["name"] for source in sources]
    return classify_stream(config["name"], subjects=config.get("subjects") or (), origins=origins)
