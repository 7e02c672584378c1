"""Finds and erases, on a stream's leader, the copies of an MQTT message that is securely deleted."""

from __future__ import annotations

import base64
import hashlib
from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.rpc.messages import EraseCopies, Erasure, FindPayload, Sequences
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.engine import commands, queries
from natsfleet.shared.engine.operations import GroupStatus
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import parse_rfc3339_ns, rfc3339
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

SEARCHED_MESSAGES_MAX: Final = 100_000
_NO_MESSAGE: Final = 0
"""A secure delete of this sequence has an MQTT stream erase only what it has removed earlier."""


class _WaitingWill(Struct):
    packet: bytes


class _SessionState(Struct):
    """A part of a session's state record. `will` is a PUBLISH packet, which ends with its payload."""

    owner: str = ""
    closed_ms: int = 0
    will: bytes = b""
    waiting_wills: tuple[_WaitingWill, ...] = ()


def digest_payload(payload: bytes) -> str:
    """Return what identifies a payload in a call, which may be too small for the payload itself."""
    return hashlib.sha256(payload).hexdigest()


def _has_payload(message: queries.StoredMessage, search: FindPayload) -> bool:
    payload = base64.b64decode(message.data)
    if not search.will_bytes:
        return digest_payload(payload) == search.digest
    try:
        state = decode_json(payload, _SessionState)
    except InvalidJsonError:
        return False  # a delete marker or a probe
    is_being_released = bool(state.owner) and state.closed_ms > 0
    packets = [will.packet for will in state.waiting_wills]
    if is_being_released:
        packets.append(state.will)
    return any(digest_payload(packet[-search.will_bytes :]) == search.digest for packet in packets)


async def find_payload(store: WorkerClient, stream: Stream, search: FindPayload) -> Sequences:
    """Raise ApiError if a message cannot be read, or if there are too many."""
    seqs = []
    searched = 0
    for subject in search.subjects:
        query = queries.Message(next_by_subj=subject, start_time=rfc3339(search.start_ns))
        while (message := await _read(store, stream, query)) is not None:
            if parse_rfc3339_ns(message.time) > search.end_ns:
                break
            searched += 1
            if searched > SEARCHED_MESSAGES_MAX:
                text = f"{stream.name} has more than {SEARCHED_MESSAGES_MAX} messages that may be copies"
                raise ApiError(ErrorCode.MESSAGE_DELETE_FAILED, text)
            if (search.has_filters or message.subject == subject) and _has_payload(message, search):
                seqs.append(message.seq)
                if search.stops_at_first:
                    return Sequences(seqs)
            query = queries.Message(seq=message.seq + 1, next_by_subj=subject)
    return Sequences(seqs)


async def _read(store: WorkerClient, stream: Stream, query: queries.Message) -> queries.StoredMessage | None:
    try:
        return await store.query(stream.group, query)
    except ApiError as error:
        if error.err_code == ErrorCode.MESSAGE_NOT_FOUND:
            return None
        raise


async def erase_copies(store: WorkerClient, stream: Stream, call: EraseCopies) -> Erasure:
    """Return what the hosts have to finish. Raise ApiError if the stream cannot delete the messages."""
    if call.seqs and (stream.config.sealed or stream.config.deny_delete):
        raise ApiError(ErrorCode.MESSAGE_DELETE_FAILED, f"{stream.name} permits no deletion")
    for seq in call.seqs or [_NO_MESSAGE]:
        try:
            await store.execute(stream.group, commands.DeleteMessage(seq))
        except ApiError as error:
            # A copy that has been removed meanwhile is erased all the same.
            is_missing = error.err_code in (ErrorCode.MESSAGE_DELETE_FAILED, ErrorCode.SEQUENCE_NOT_FOUND)
            if not is_missing:
                raise
    status = await store.operate(GroupStatus(stream.group))
    return Erasure(stream.group, status.applied)
