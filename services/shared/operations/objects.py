"""Finds, lists, uploads and deletes the objects of an object store, with the messages that the client libraries use."""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from base64 import urlsafe_b64encode
from collections import deque
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.client.user_client import UserClient
from natsfleet.shared.operations.api import Changes
from natsfleet.shared.operations.conditions import ATTEMPTS_MAX, UNCONDITIONAL, Condition
from natsfleet.shared.operations.errors import (
    ConditionError,
    ConflictError,
    IncompleteError,
    InvalidError,
    NotFoundError,
    UnavailableError,
)
from natsfleet.shared.operations.messages import Get, find_latest, find_message, is_mirror
from natsfleet.shared.operations.names import check_name
from natsfleet.shared.operations.object_info import (
    ObjectInfo,
    ObjectOptions,
    StoredObject,
    format_digest,
    parse_info,
    parse_object,
)
from natsfleet.shared.operations.publishing import Ack, Outgoing, encode_headers, store
from natsfleet.shared.operations.readers import Selection, read_latest
from natsfleet.shared.subjects.tokens import is_valid_literal_subject

CHUNK_BYTES: Final = 128 << 10
CHUNKS_IN_FLIGHT: Final = 16


class Upload(Struct, frozen=True, kw_only=True):
    """`sha256` is the digest that the content must have, if the sender has stated one."""

    name: str
    content: AsyncIterator[bytes]
    headers: dict[str, list[str] | str] = {}
    sha256: bytes | None = None
    condition: Condition = UNCONDITIONAL


class Uploaded(Struct, frozen=True, kw_only=True):
    """`warning` says why the chunks of the replaced revision are still stored."""

    info: ObjectInfo
    revision: int
    is_new: bool
    warning: str


class ObjectStore:
    """One object store, for one user."""

    def __init__(self, client: UserClient, name: str) -> None:
        self._client = client
        self._name = check_name(name)
        self._stream = f"OBJ_{name}"

    async def find(self, name: str) -> StoredObject:
        """Return an object, or the one that it links to. Raise NotFoundError."""
        found = await self._require(name)
        link = found.info.link
        if link is not None and link.name:
            return await ObjectStore(self._client, link.bucket or self._name)._require(link.name)
        return found

    async def find_entry(self, name: str) -> StoredObject | None:
        """Return an object, or a link without following it."""
        return parse_object(self._stream, await self._find_last(name))

    async def _require(self, name: str) -> StoredObject:
        found = await self.find_entry(name)
        if found is None:
            raise NotFoundError(f"{self._name} has no object {name!r}")
        return found

    async def _find_last(self, name: str) -> StoredMessage | None:
        return await find_latest(self._client, self._stream, prefix="$O", rest=f"M.{_encode_name(name)}")

    async def list_objects(self) -> list[StoredObject]:
        bucket = "*" if await is_mirror(self._client, self._stream) else self._name
        selection = Selection(stream=self._stream, subject=f"$O.{bucket}.M.>", start="last_per_subject")
        found = [parse_object(self._stream, each) for each in await read_latest(self._client, selection)]
        return sorted((each for each in found if each is not None), key=lambda each: each.info.name)

    async def upload(self, upload: Upload) -> Uploaded:
        """Store the chunks, then replace the description. Readers see the old object until the new one is complete."""
        last = await self._check(upload.name, upload.condition)
        nuid = secrets.token_hex(11)
        is_unused = True
        try:
            info = await self._store_chunks(upload, nuid)
            try:
                replaced, revision = await self._describe(info, last, upload.condition)
            except RequestError as error:
                is_unused = not error.may_have_arrived
                raise
            is_unused = False
        finally:
            if is_unused:
                self._client.send_and_forget(f"$JS.API.STREAM.PURGE.{self._stream}", self._encode_purge(nuid))
        warning = ""
        try:
            await self._remove_chunks(replaced)
        except CommandError as error:
            warning = f"the chunks of the replaced object are still stored: {error}"
        is_new = parse_object(self._stream, replaced) is None
        return Uploaded(info=info, revision=revision, is_new=is_new, warning=warning)

    async def _store_chunks(self, upload: Upload, nuid: str) -> ObjectInfo:
        chunk_bytes = min(CHUNK_BYTES, self._client.info.max_payload)
        digest = hashlib.sha256()
        writer = _ChunkWriter(self._client, self._stream, f"$O.{self._name}.C.{nuid}")
        size = 0
        try:
            async for chunk in _split(upload.content, chunk_bytes):
                digest.update(chunk)
                size += len(chunk)
                await writer.add(chunk)
            await writer.finish()
        except RequestError as error:
            error.may_have_arrived = False  # Chunks alone change no object.
            raise
        finally:
            await writer.cancel()
        if upload.sha256 is not None and upload.sha256 != digest.digest():
            raise InvalidError("the content does not match the digest that the request states")
        return ObjectInfo(
            name=upload.name,
            headers=upload.headers or None,
            bucket=self._name,
            nuid=nuid,
            size=size,
            chunks=writer.count,
            mtime=_format_now(),
            digest=format_digest(digest.digest()),
            options=ObjectOptions(max_chunk_size=chunk_bytes),
        )

    async def delete(self, name: str, condition: Condition) -> None:
        """Mark the object as deleted, and remove its chunks."""
        last = await self._check(name, condition)
        found = parse_object(self._stream, last)
        if found is None:
            await self._remove_chunks(last)  # An earlier deletion may have left them.
            raise NotFoundError(f"{self._name} has no object {name!r}")
        marker = replace(found.info, deleted=True, size=0, chunks=0, digest=None, mtime=_format_now())
        replaced, _ = await self._describe(marker, last, condition)
        try:
            await self._remove_chunks(replaced)
        except CommandError as error:
            raise IncompleteError(f"the object is deleted, but its chunks are still stored: {error}") from None

    async def _check(self, name: str, condition: Condition) -> StoredMessage | None:
        """Return the object's last message. Raise ConditionError."""
        last = await self._find_last(name)
        found = parse_object(self._stream, last)
        condition.check(None if found is None else found.message.seq)
        return last

    async def _describe(
        self, info: ObjectInfo, last: StoredMessage | None, condition: Condition
    ) -> tuple[StoredMessage | None, int]:
        """Return the description that `info` has replaced, whose chunks nobody else would remove, and the new revision."""
        subject = f"$O.{self._name}.M.{_encode_name(info.name)}"
        for _ in range(ATTEMPTS_MAX):
            lines = [
                "Nats-Rollup: sub",
                f"Nats-Expected-Stream: {self._stream}",
                f"Nats-Expected-Last-Subject-Sequence: {0 if last is None else last.seq}",
            ]
            message = Outgoing(subject, msgspec.json.encode(info), encode_headers(lines))
            try:
                ack = await store(self._client, self._stream, message, what="object")
            except ConditionError:
                last = await self._check(info.name, condition)
            else:
                return last, ack.seq
        raise ConflictError(f"other writers keep changing the object {info.name!r}")

    async def _remove_chunks(self, description: StoredMessage | None) -> None:
        info = None if description is None else parse_info(description)
        if info is None or info.link or not info.nuid or not is_valid_literal_subject(info.nuid):
            return
        await Changes(self._client).call(f"STREAM.PURGE.{self._stream}", msgspec.Raw(self._encode_purge(info.nuid)))

    def _encode_purge(self, nuid: str) -> bytes:
        return msgspec.json.encode({"filter": f"$O.{self._name}.C.{nuid}"})


class _ChunkWriter:
    """Keeps several chunks on their way, and checks that they are stored in order."""

    def __init__(self, client: UserClient, stream: str, subject: str) -> None:
        self._client = client
        self._stream = stream
        self._subject = subject
        self._in_flight: deque[asyncio.Task[Ack]] = deque()
        self._first_seq = 0
        self._last_seq = 0
        self.count = 0

    async def add(self, chunk: bytes) -> None:
        # The first chunk goes alone, so that a refusal is not repeated for a whole window.
        if len(self._in_flight) >= CHUNKS_IN_FLIGHT or self.count == 1:
            await self._confirm_oldest()
        storing = store(self._client, self._stream, Outgoing(self._subject, chunk), what="object")
        self._in_flight.append(asyncio.create_task(storing))
        self.count += 1

    async def finish(self) -> None:
        while self._in_flight:
            await self._confirm_oldest()
        if self.count > 1:
            await self._check_first()

    async def _check_first(self) -> None:
        """Raise ConflictError if the store's limits have removed the start of the object during the upload."""
        get = Get(seq=self._first_seq, next_by_subj=self._subject)
        try:
            first = await find_message(self._client, self._stream, get, is_bucket=True)
        except RequestError:
            return  # The user may be allowed to get only descriptions.
        if first is not None and first.seq != self._first_seq:
            raise ConflictError(f"the limits of {self._stream} have already removed the start of the object")

    async def cancel(self) -> None:
        for task in self._in_flight:
            task.cancel()
        await asyncio.gather(*self._in_flight, return_exceptions=True)

    async def _confirm_oldest(self) -> None:
        ack = await self._in_flight.popleft()
        if ack.seq <= self._last_seq:
            raise UnavailableError("the chunks were not stored in order")
        self._first_seq = self._first_seq or ack.seq
        self._last_seq = ack.seq


async def _split(content: AsyncIterator[bytes], chunk_bytes: int) -> AsyncIterator[bytes]:
    waiting = bytearray()
    async for data in content:
        waiting += data
        while len(waiting) >= chunk_bytes:
            yield bytes(waiting[:chunk_bytes])
            del waiting[:chunk_bytes]
    if waiting:
        yield bytes(waiting)


def _encode_name(name: str) -> str:
    if not name:
        raise InvalidError("an object needs a name")
    return urlsafe_b64encode(name.encode()).decode()


def _format_now() -> str:
    return datetime.now(UTC).isoformat().replace("+00:00", "Z")
