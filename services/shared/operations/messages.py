"""Reads and deletes single messages of a stream."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime
from typing import Final

import msgspec

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.jetstream import ApiError
from natsfleet.shared.client.notes import Notes
from natsfleet.shared.client.redrive.letters import StoredMessage, get_message
from natsfleet.shared.client.user_client import DeniedError, NoRespondersError, UserClient
from natsfleet.shared.operations.api import TIMEOUT_S, Changes, Lookups
from natsfleet.shared.operations.errors import ConflictError, NotFoundError, UnavailableError
from natsfleet.shared.operations.names import check_name
from natsfleet.shared.wire.client_protocol import Message
from natsfleet.shared.wire.jetstream_errors import ErrorCode

_DIRECT_GET: Final = "$JS.API.DIRECT.GET."
_NO_STATUS: Final = b"NATS/1.0\r\n"
_REPLICA_IS_BEHIND: Final = ("503 No Leader", "503 Replica Unavailable")
_ADDED_HEADERS_START: Final = b"\r\nNats-Stream: "
_ADDED_HEADERS: Final = re.compile(
    rb"\r\nNats-Stream: [^\r]*\r\nNats-Subject: ([^\r]*)\r\nNats-Sequence: (\d+)\r\nNats-Time-Stamp: ([^\r]*)\r\n"
)
"""What a direct get appends to the stored headers, which may have the same names."""

_ANSWERS_DIRECTLY: Final = Notes[bool](lifetime_s=600, count_max=256)
"""By stream, if the usual kind of get has failed for a user and the other has worked."""
_IS_MIRROR: Final = Notes[bool](lifetime_s=10, count_max=256)


class Get(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Selects a message, with the fields of `STREAM.MSG.GET`."""

    seq: int = 0
    last_by_subj: str = ""
    next_by_subj: str = ""


async def find_message(client: UserClient, stream: str, get: Get, *, is_bucket: bool = False) -> StoredMessage | None:
    """Use either kind of get that the user is allowed. As in the client libraries, a bucket gets the direct one first."""
    noted = _ANSWERS_DIRECTLY.get(client, stream)
    is_direct = is_bucket if noted is None else noted
    try:
        if is_direct:
            return await _get_directly(client, stream, get)
        return await _get_from_leader(client, stream, get)
    except (DeniedError, NoRespondersError) as error:
        first_error = error
    try:
        if is_direct:
            stored = await _get_from_leader(client, stream, get)
        else:
            stored = await _get_directly(client, stream, get)
    except DeniedError:
        if isinstance(first_error, DeniedError):
            raise first_error from None
        raise
    except NoRespondersError:
        raise first_error from None
    _ANSWERS_DIRECTLY.set(client, stream, not is_direct)
    return stored


async def _get_from_leader(client: UserClient, stream: str, get: Get) -> StoredMessage | None:
    return await get_message(Lookups(client), stream, **msgspec.to_builtins(get))


async def _get_directly(client: UserClient, stream: str, get: Get) -> StoredMessage | None:
    try:
        if get.last_by_subj and "*" not in get.last_by_subj:
            reply = await client.request_within(TIMEOUT_S, f"{_DIRECT_GET}{stream}.{get.last_by_subj}")
        else:
            reply = await client.request_within(TIMEOUT_S, f"{_DIRECT_GET}{stream}", msgspec.json.encode(get))
    except RequestError as error:
        error.may_have_arrived = False
        raise
    if reply.headers.startswith(_NO_STATUS):
        return _parse_direct_reply(reply)
    if reply.status.startswith("404"):
        return None
    if reply.status in _REPLICA_IS_BEHIND:
        with suppress(DeniedError):
            return await _get_from_leader(client, stream, get)
    if reply.status.startswith("403"):
        raise DeniedError(reply.status.removeprefix("403 "))
    raise UnavailableError(f"{stream} did not answer a get: {reply.status or 'the reply has no headers'}")


def _parse_direct_reply(reply: Message) -> StoredMessage:
    start = reply.headers.rfind(_ADDED_HEADERS_START)
    added = _ADDED_HEADERS.match(reply.headers, max(start, 0))
    if added is None:
        raise UnavailableError("the reply to a get is not from a stream")
    try:
        time = datetime.fromisoformat(added[3].decode())
    except ValueError:
        raise UnavailableError("the reply to a get has no valid time") from None
    headers = reply.headers[:start] + b"\r\n\r\n" if start > len(_NO_STATUS) else b""
    return StoredMessage(added[1].decode(errors="surrogateescape"), int(added[2]), time, headers, reply.payload)


async def find_latest(client: UserClient, stream: str, *, prefix: str, rest: str) -> StoredMessage | None:
    """Return the last message on the subject `prefix.BUCKET.rest` of a bucket or an object store."""
    bucket = stream.partition("_")[2]
    stored = await find_message(client, stream, Get(last_by_subj=f"{prefix}.{bucket}.{rest}"), is_bucket=True)
    if stored is None and await is_mirror(client, stream):
        return await find_message(client, stream, Get(last_by_subj=f"{prefix}.*.{rest}"), is_bucket=True)
    return stored


async def is_mirror(client: UserClient, stream: str) -> bool:
    """A mirror has the subjects of its origin. A user who may not ask is taken to read no mirror."""
    answer = _IS_MIRROR.get(client, stream)
    if answer is None:
        try:
            answer = bool((await Lookups(client).stream(stream)).config.get("mirror"))
        except DeniedError:
            answer = False
        _IS_MIRROR.set(client, stream, answer)
    return answer


async def read_message(client: UserClient, stream: str, seq: int) -> StoredMessage:
    stored = await find_message(client, check_name(stream), Get(seq=seq))
    if stored is None:
        raise NotFoundError(f"{stream} has no message {seq}")
    return stored


async def delete_message(client: UserClient, stream: str, seq: int, *, erases: bool) -> None:
    """If it `erases`, the stored bytes are overwritten."""
    try:
        await Changes(client).call(f"STREAM.MSG.DELETE.{check_name(stream)}", {"seq": seq, "no_erase": not erases})
    except ApiError as error:
        if error.err_code not in (ErrorCode.SEQUENCE_NOT_FOUND, ErrorCode.MESSAGE_DELETE_FAILED):
            raise
        if "found" in str(error) or "EOF" in str(error):
            raise NotFoundError(f"{stream} has no message {seq}") from None
        raise ConflictError(str(error)) from None
