"""Lists and downloads the objects of an object store."""

from __future__ import annotations

from base64 import urlsafe_b64decode
from collections.abc import AsyncIterator
from typing import NamedTuple

from natsfleet.monitor.console.login.keys import bucket_prefix, list_latest
from natsfleet.monitor.console.login.messages import Messages, require_message
from natsfleet.monitor.console.login.payloads import Message, printable
from natsfleet.monitor.console.login.requests import Count, Request, check_name, user_of
from natsfleet.monitor.console.publishers import find_publisher
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.operations import downloads
from natsfleet.shared.operations.object_info import parse_info, parse_object
from natsfleet.shared.telemetry.log import Logger


def _decode_name(subject: str) -> str:
    """Return the name that an object is sorted by. The last token of its subject has it in base64."""
    token = subject.rpartition(".")[2]
    try:
        return urlsafe_b64decode(f"{token}==").decode(errors="replace").casefold()
    except ValueError:
        return token


class ReadObjects(Request, frozen=True, tag="read_objects"):
    """Reads a page of objects whose names contain `text`. An entry's `key` is the name, and its `size` the object's."""

    stream: str
    start: Count = 0
    text: str = ""

    async def run(self, api: JetStream, log: Logger) -> Messages:
        prefix = bucket_prefix(info := await api.stream(check_name(self.stream)), "OBJ", "$O")
        return await list_latest(api, info, f"{prefix}M.>", self.start, self._show, log, name_of=_decode_name)

    def _show(self, stored: StoredMessage) -> Message | None:
        info = parse_info(stored)
        if info is None or info.deleted or self.text.casefold() not in info.name.casefold():
            return None
        return Message(
            seq=stored.seq,
            time=stored.time.isoformat(),
            subject=stored.subject,
            headers=[],
            size=info.size or 0,
            payload=printable(info.describe_link() or info.description or ""),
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
        if (found := parse_object(self.stream, stored)) is None:
            raise CommandError("the object has been deleted")
        download = downloads.Download(user_of(api), found)
        return Download(download.size, download.read(range(download.size)))
