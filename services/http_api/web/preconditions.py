"""Reads the headers that refer to a revision or to a part of an object."""

from __future__ import annotations

import binascii
import re
from base64 import b64decode
from collections.abc import Mapping
from typing import Final

from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.operations.conditions import UNCONDITIONAL, Condition, Revisions

_TAG: Final = re.compile(rb'(W/)?"([^"]*)"|(\d+)')
"""A tag without quotes is taken too, because a shell easily loses them."""
_REVISION: Final = re.compile(rb"[1-9]\d{0,17}")
_RANGE: Final = re.compile(rb"bytes=(\d{0,18})-(\d{0,18})", re.IGNORECASE)
_SHA_256: Final = re.compile(rb"(?:^|,)\s*sha-256=:([^:]*):")
_SHA_256_BYTES: Final = 32


def encode_etag(revision: int) -> bytes:
    return b'ETag: "%d"\r\n' % revision


def read_condition(headers: Mapping[bytes, bytes]) -> Condition:
    required = headers.get(b"if-match")
    excluded = headers.get(b"if-none-match")
    if required is None and excluded is None:
        return UNCONDITIONAL
    return Condition(
        required=None if required is None else _parse_tags(required, takes_weak=False),
        excluded=None if excluded is None else _parse_tags(excluded, takes_weak=True),
    )


def _parse_tags(value: bytes, *, takes_weak: bool) -> Revisions:
    if value.strip() == b"*":
        return Revisions(is_any=True)
    numbers = set()
    for text in value.split(b","):
        tag = _TAG.fullmatch(text.strip())
        if tag is None:
            raise Problem(ProblemType.INVALID, 'If-Match and If-None-Match take * or revisions in quotes, such as "7"')
        revision = tag[3] or tag[2]
        if _REVISION.fullmatch(revision) and (takes_weak or not tag[1]):
            numbers.add(int(revision))
    return Revisions(frozenset(numbers))


def read_range(headers: Mapping[bytes, bytes], *, size: int, revision: int) -> range | None:
    """Return the bytes that the request asks for, or None for all. HTTP lets a server ignore several ranges."""
    found = _RANGE.fullmatch(headers.get(b"range", b"").strip())
    current = b'"%d"' % revision
    if found is None or headers.get(b"if-range", current).strip() != current:
        return None
    first, last = found.groups()
    if first and last and int(last) < int(first):
        return None
    if first:
        part = range(int(first), min(int(last) + 1, size) if last else size)
    elif last:
        part = range(max(size - int(last), 0), size)
    else:
        return None
    if not part:
        fields = b"Content-Range: bytes */%d\r\n" % size
        raise Problem(ProblemType.RANGE_NOT_SATISFIABLE, f"the object has {size} bytes", fields=fields)
    return part


def refuse_fragment(headers: Mapping[bytes, bytes], what: str) -> None:
    """A client that resumes an upload sends only the rest, which must not replace the whole."""
    if b"content-range" in headers:
        raise Problem(ProblemType.INVALID, f"{what} is stored whole, so the request cannot have Content-Range")


def read_digest(headers: Mapping[bytes, bytes]) -> bytes | None:
    """Return the SHA-256 that a request states for its body, as in RFC 9530."""
    value = headers.get(b"content-digest", headers.get(b"repr-digest"))
    if value is None:
        return None
    found = _SHA_256.search(value)
    try:
        digest = b64decode(found[1], validate=True) if found else b""
    except binascii.Error:
        digest = b""
    if len(digest) != _SHA_256_BYTES:
        raise Problem(ProblemType.INVALID, "a digest must have the form sha-256=:BASE64:")
    return digest
