"""Lists and downloads the objects of an object store."""

from __future__ import annotations

import hashlib
from base64 import urlsafe_b64encode
from collections.abc import AsyncIterator
from typing import NamedTuple

from msgspec import Struct

from natsfleet.monitor.console.login.keys import bucket_prefix, list_latest
from natsfleet.monitor.console.login.messages import Messages, require_message
from natsfleet.monitor.console.login.payloads import Message, printable
from natsfleet.monitor.console.login.requests import Count, Request, check_name
from natsfleet.monitor.console.publishers import find_publisher
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import StoredMessage, get_message
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json


class _Link(Struct, frozen=True):
    bucket: str = ""
    name: str = ""


class _Options(Struct, frozen=True):
    link: _Link | None = None


class _ObjectInfo(Struct, frozen=True):
    """The message that describes an object."""

    name: str
    description: str | None = None
    nuid: str | None = None
    size: Count | None = None
    digest: str | None = None
    deleted: bool | None = None
    options: _Options | None = None

    @property
    def link(self) -> str:
        link = self.options.link if self.options else None
        return f"a link to {link.name or 'all objects'} in bucket {link.bucket}" if link else ""


def _parse_info(stored: StoredMessage) -> _ObjectInfo | None:
    try:
        info = decode_json(stored.data, _ObjectInfo)
    except InvalidJsonError:
        return None
    return None if info.deleted else info


class ReadObjects(Request, frozen=True, tag="read_objects"):
    """Reads a page of objects whose names contain `text`. An entry's `key` is the name, and its `size` the object's."""

    stream: str
    start: Count = 0
    text: str = ""

    async def run(self, api: JetStream, log: Logger) -> Messages:
        prefix = bucket_prefix(info := await api.stream(check_name(self.stream)), "OBJ", "$O")
        return await list_latest(api, info, f"{prefix}M.>", self.start, self._show, log)

    def _show(self, stored: StoredMessage) -> Message | None:
        if (info := _parse_info(stored)) is None or self.text.casefold() not in info.name.casefold():
            return None
        return Message(
            seq=stored.seq,
            time=stored.time.isoformat(),
            subject=stored.subject,
            headers=[],
            size=info.size or 0,
            payload=printable(info.link or info.description or ""),
            key=printable(info.name),
            publisher=find_publisher(stored),
        )


class Download(NamedTuple):
    """`chunks` raises CommandError instead of yielding the last one if the object is incomplete or damaged."""

    size: int
    chunks: AsyncIterator[bytes]


class DownloadObject(Request, frozen=True, tag="download_object"):
    """Reads the object that message `seq` describes."""

    stream: str
    seq: Count

    async def run(self, api: JetStream) -> Download:
        stored = await require_message(api, self.stream, self.seq)
        if (info := _parse_info(stored)) is None:
            raise CommandError("the object has been deleted")
        if info.link:
            raise CommandError(f"{info.name} is {info.link}; download it there")
        subject = f"$O.{stored.subject.split('.')[1]}.C.{check_name(info.nuid or '')}"
        return Download(info.size or 0, self._read_chunks(api, subject, info))

    async def _read_chunks(self, api: JetStream, subject: str, info: _ObjectInfo) -> AsyncIterator[bytes]:
        digest, left, seq = hashlib.sha256(), info.size or 0, 1
        while left:
            if (chunk := await get_message(api, self.stream, seq=seq, next_by_subj=subject)) is None:
                raise CommandError(f"{info.name!r} lacks {counted(left, 'byte')}; it may have been replaced")
            digest.update(chunk.data)
            left, seq = left - len(chunk.data), chunk.seq + 1
            # Clients differ in whether they pad the digest.
            actual = f"SHA-256={urlsafe_b64encode(digest.digest()).decode()}".rstrip("=")
            if left < 0 or (not left and info.digest and info.digest.rstrip("=") != actual):
                raise CommandError(f"{info.name!r} does not match its digest")
            yield chunk.data
