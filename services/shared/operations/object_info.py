"""The message that describes an object of an object store."""

from __future__ import annotations

from base64 import urlsafe_b64encode

from msgspec import Struct

from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.wire.jetstream_values import Sequence
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json


class Link(Struct, frozen=True):
    bucket: str | None = None
    name: str | None = None


class ObjectOptions(Struct, frozen=True, omit_defaults=True):
    link: Link | None = None
    max_chunk_size: int | None = None


class ObjectInfo(Struct, frozen=True, omit_defaults=True):
    """Client libraries write null for a field that is not set."""

    name: str
    description: str | None = None
    headers: dict[str, list[str] | str] | None = None
    bucket: str | None = None
    nuid: str | None = None
    size: Sequence | None = None
    chunks: Sequence | None = None
    mtime: str | None = None
    digest: str | None = None
    deleted: bool | None = None
    options: ObjectOptions | None = None

    @property
    def link(self) -> Link | None:
        return self.options.link if self.options else None

    def describe_link(self) -> str:
        link = self.link
        return f"a link to {link.name or 'all objects'} in bucket {link.bucket}" if link else ""


class StoredObject(Struct, frozen=True):
    """An object that exists. `message` holds its `info`, and the sequence of that message is its revision."""

    stream: str
    message: StoredMessage
    info: ObjectInfo


def parse_info(stored: StoredMessage) -> ObjectInfo | None:
    """Return None for a message that describes no object."""
    try:
        return decode_json(stored.data, ObjectInfo)
    except InvalidJsonError:
        return None


def parse_object(stream: str, stored: StoredMessage | None) -> StoredObject | None:
    """Return None unless the message describes an object that has not been deleted."""
    info = None if stored is None else parse_info(stored)
    if stored is None or info is None or info.deleted:
        return None
    return StoredObject(stream, stored, info)


def format_digest(sha256: bytes) -> str:
    return f"SHA-256={urlsafe_b64encode(sha256).decode()}"
