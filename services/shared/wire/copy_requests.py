"""The keys in a consumer's metadata with which a natsfleet mirror or source asks its origin for notices.

A copy that uses an existing consumer asks in a header of its reset instead, and the origin sets the keys.

Other servers ignore them. The stream worker reads the same keys. See `docs/design/copies.md`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct

from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

PROBE_BODY: Final = b'["probe"]'
"""Every server refuses a consumer request with this body and changes nothing. A copy sends it just to get a response."""
_HISTORY_KEY: Final = "_nats.fleet.history"
_REMOVALS_KEY: Final = "_nats.fleet.removals"
_FULL_KEY: Final = "_nats.fleet.full"
POSITION_KEY: Final = "_nats.fleet.position"
"""Has the last sequence that a source in another domain has copied. A site answers with its own message there."""
TIERED_KEY: Final = "_nats.fleet.tiered"
"""The origin sets it in a consumer that is not durable if the stream's older messages may be in a tier."""
_VALUE: Final = re.compile(r"[a-z0-9]{1,20}")
_KEYS: Final = (_HISTORY_KEY, _REMOVALS_KEY, _FULL_KEY)
_HEADER: Final = "Natsfleet-Copy"
_HEADER_REGEX: Final = re.compile(rb"(?m)^%b:([^\r\n]*)" % _HEADER.encode())
IDENTITY_HEADER: Final = "Nats-Stream-Identity"
"""Tells a stream from the earlier ones of its name. The response to a consumer request has it if the request does."""
_IDENTITY_REGEX: Final = re.compile(rb"(?im)^nats-stream-identity:([^\r\n]*)\r?$")


class CopyRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a copy wants from an existing consumer besides the history. A mirror that `restarts` needs all messages."""

    removals: str = ""
    is_full: bool = False
    restarts: bool = False

    def to_header(self) -> dict[str, str]:
        return {_HEADER: msgspec.json.encode(self).decode()}


def parse_copy_request(headers: bytes) -> CopyRequest | None:
    """Return None unless a header block has a valid request."""
    if (found := _HEADER_REGEX.search(headers)) is None:
        return None
    try:
        return decode_json(found[1], CopyRequest)
    except InvalidJsonError:
        return None


def parse_identity(headers: bytes) -> str | None:
    """Return the identity in a header block, or None if the header is absent."""
    found = _IDENTITY_REGEX.search(headers)
    return found[1].strip(b" ").decode(errors="replace") if found else None


def build_copy_metadata(*, removals: str, is_full: bool) -> dict[str, str]:
    """`removals` comes from the stream worker, and is empty unless the copy is a mirror of a bucket."""
    metadata = {_HISTORY_KEY: "1"}
    if removals:
        metadata[_REMOVALS_KEY] = removals
    if removals and is_full:
        metadata[_FULL_KEY] = "1"
    return metadata


def select_copy_metadata(metadata: Mapping[str, str]) -> dict[str, str]:
    """Return the part of an untrusted request's metadata that `build_copy_metadata` may have written."""
    return {key: metadata[key] for key in _KEYS if _VALUE.fullmatch(metadata.get(key, ""))}


def replace_copy_metadata(metadata: Mapping[str, str], wanted: Mapping[str, str]) -> dict[str, str]:
    """Return a consumer's metadata with the keys of `wanted` that ask for notices, in place of its own."""
    others = {key: text for key, text in metadata.items() if key not in _KEYS}
    return dict(sorted((others | select_copy_metadata(wanted)).items()))
