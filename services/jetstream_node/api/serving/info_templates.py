"""Cuts the changing parts out of an info response, so that the engine can repeat the rest (ADR-0039)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeAlias

import msgspec

from services.shared.engine.operations import InfoTemplate

_Fields: TypeAlias = dict[str, msgspec.Raw]

_decode_fields: Final = msgspec.json.Decoder(_Fields).decode
_STREAM_HEAD: Final = ("type", "total", "offset", "limit", "config", "created")
_STREAM_FIELDS: Final = frozenset({*_STREAM_HEAD, "state", "domain", "cluster", "alternates", "ts"})
_CONSUMER_HEAD: Final = ("type", "stream_name", "name", "created", "config")


def build_stream_template(response: bytes) -> InfoTemplate | None:
    """Return the template for a stream info response, or None if only the control plane knows some of its changes.

    That is the case for mirrors, sources and a move in progress.
    """
    fields = _decode_fields(response)
    if not fields.keys() <= _STREAM_FIELDS:
        return None
    return _build(fields, _STREAM_HEAD, before=_join(fields, ["domain"]), after=_join(fields, ["alternates"]))


def build_consumer_template(response: bytes) -> InfoTemplate | None:
    """Return the template for a consumer info response."""
    return _build(_decode_fields(response), _CONSUMER_HEAD, before="", after="")


def _build(fields: _Fields, head_keys: Iterable[str], *, before: str, after: str) -> InfoTemplate | None:
    """Build a template that has `before` and `after` around the `cluster` field."""
    head = "{" + _join(fields, head_keys)[1:]
    cluster = _decode_fields(fields["cluster"]) if "cluster" in fields else {}
    if "desired" in cluster:
        return None
    if cluster.pop("replicas", None) is None:
        return InfoTemplate(head=head, middle=before + _join(fields, ["cluster"]), has_replicas=False, tail=after)
    middle = f'{before},"cluster":{{{_join(cluster, cluster)[1:]},"replicas":'
    return InfoTemplate(head=head, middle=middle, has_replicas=True, tail="}" + after)


def _join(fields: _Fields, keys: Iterable[str]) -> str:
    """Return those of the fields that are present, each after a comma."""
    return "".join(f',"{key}":{str(fields[key], "utf-8")}' for key in keys if key in fields)
