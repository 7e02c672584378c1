"""Locations of the form `s3://BUCKET/PREFIX`."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

S3_SCHEME: Final = "s3://"
_LOCATION: Final = re.compile(r"s3://(?P<bucket>[A-Za-z0-9._-]+)(?:/(?P<prefix>.*))?")


class S3Location(NamedTuple):
    """The prefix has no slash at either end, and may be empty."""

    bucket: str
    prefix: str

    def __str__(self) -> str:
        return f"{S3_SCHEME}{self.bucket}/{self.prefix}".removesuffix("/")


def parse_s3_location(text: str) -> S3Location:
    """Raise ValueError, whose message does not repeat the text, because that may have credentials."""
    parts = _LOCATION.fullmatch(text)
    if parts is None:
        raise ValueError("an S3 location is s3://BUCKET or s3://BUCKET/PREFIX, without credentials or a port")
    return S3Location(parts["bucket"], (parts["prefix"] or "").strip("/"))
