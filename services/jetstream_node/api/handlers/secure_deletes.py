"""What a secure delete does once its stream has removed the message: it erases the MQTT copies, and waits for the files.

See `docs/concepts/secure-deletes.md`.
"""

from __future__ import annotations

import base64
import re
from typing import Final, NamedTuple

from msgspec.structs import replace

from natsfleet.jetstream_node.rpc.messages import EraseCopies, Erasure, FindPayload
from natsfleet.jetstream_node.rpc.mqtt_copies import digest_payload
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.operations import GroupStatus
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.mqtt import (
    MQTT_MESSAGES_PREFIX,
    MQTT_MESSAGES_STREAM,
    MQTT_RETAINED_PREFIX,
    MQTT_RETAINED_STREAM,
    MQTT_SESSIONS_STREAM,
)
from natsfleet.shared.wire.times import SECOND_NS, parse_rfc3339_ns

COPY_BEFORE_NS: Final = 5 * SECOND_NS
"""A copy is stored after its message, but the clock of another leader stamps it."""
COPY_AFTER_NS: Final = 30 * SECOND_NS
"""A session gives up storing a copy long before this."""
_REACH_NS: Final = COPY_BEFORE_NS + COPY_AFTER_NS
_END_OF_TIME_NS: Final = (1 << 63) - 1


class _CopyKind(NamedTuple):
    stream: str
    prefix: str
    header: re.Pattern[bytes]
    """A message with such a copy has this header."""


_COPY_KINDS: Final = (
    _CopyKind(MQTT_MESSAGES_STREAM, MQTT_MESSAGES_PREFIX, re.compile(rb"\r\nNmqtt-Pub: ?[12]")),
    _CopyKind(MQTT_RETAINED_STREAM, MQTT_RETAINED_PREFIX, re.compile(rb"\r\nNmqtt-Retain:")),
    # Nothing tells a will from another message.
    _CopyKind(MQTT_SESSIONS_STREAM, "$MQTT.sessions.", re.compile(rb"\r\nNmqtt-Pub:")),
)
_SOURCED: Final = b"\r\nNats-Stream-Source:"


class MqttMessage(NamedTuple):
    """A message of a user's stream, and the MQTT streams that may have a copy of it."""

    subject: str
    digest: str
    payload_bytes: int
    time_ns: int
    kinds: list[_CopyKind]


class _Copies(NamedTuple):
    """The messages to erase in an MQTT stream, and why it may have the payload even then."""

    seqs: list[int]
    problem: str = ""


def _name_equal(copies: Stream, seq: int) -> str:
    return f"message {seq} of {copies.name} has the same payload"


def _name_failure(copies: Stream, error: ApiError) -> str:
    return f"{copies.name} may still have it ({error.description})"


def _incomplete(reason: str) -> ApiError:
    return ApiError(ErrorCode.MESSAGE_DELETE_FAILED, f"the message is deleted, but {reason}")


class SecureDeletes:
    """Runs on the leader of the message's stream."""

    def __init__(self, store: WorkerClient, rpc: PeerRpc) -> None:
        self._store = store
        self._rpc = rpc

    async def read_mqtt_message(self, account: Account, stream: Stream, seq: int) -> MqttMessage | None:
        """Call before the deletion. Return None unless the message may have copies in the account's MQTT streams."""
        kinds = [kind for kind in _COPY_KINDS if kind.stream in account.streams]
        if not kinds or not stream.config.subjects or any(kind.stream == stream.name for kind in kinds):
            return None
        try:
            message = await self._store.query(stream.group, queries.Message(seq))
        except ApiError:
            return None  # The deletion reports a missing message, and a damaged one has to stay deletable.
        headers = base64.b64decode(message.hdrs)
        kinds = [kind for kind in kinds if kind.header.search(headers)]
        if not kinds or _SOURCED in headers:
            return None
        payload = base64.b64decode(message.data)
        time_ns = parse_rfc3339_ns(message.time)
        return MqttMessage(message.subject, digest_payload(payload), len(payload), time_ns, kinds)

    async def finish(self, account: Account, stream: Stream, message: MqttMessage | None) -> None:
        """Call after the deletion. Raise ApiError if a file may still have the payload."""
        status = await self._store.operate(GroupStatus(stream.group))
        # This wait comes first, so that a session which has just stored the message has stored its copies too.
        is_erased = await self._rpc.wait_erased(Erasure(stream.group, status.applied))
        copies = [] if message is None else await self._erase_copies(account, stream, message)
        for erasure in copies:
            is_erased = is_erased and await self._rpc.wait_erased(erasure)
        if not is_erased:
            raise _incomplete("a file still has it; the server goes on erasing it")
        for group in (stream.group, *(erasure.group for erasure in copies)):
            # Those files are damaged or have another history, so the message cannot be found in them by its sequence.
            if quarantined := await self._rpc.find_quarantined(group):
                raise _incomplete(
                    f"quarantined files may still have it, such as {', '.join(quarantined)}; "
                    "export what you need from them, and delete them"
                )

    async def _erase_copies(self, account: Account, stream: Stream, message: MqttMessage) -> list[Erasure]:
        erasures = []
        problems = []
        for kind in message.kinds:
            if (copies := account.streams.get(kind.stream)) is None:
                continue
            try:
                if kind.stream == MQTT_SESSIONS_STREAM:
                    found = await self._wait_for_will(message, sessions=copies, prefix=kind.prefix)
                else:
                    found = await self._find_copies(stream, message, copies=copies, prefix=kind.prefix)
                if found.problem:
                    problems.append(found.problem)
                erasures.append(await self._rpc.call_leader(copies.group, EraseCopies(found.seqs)))
            except ApiError as error:
                is_unknown_call = error.err_code == ErrorCode.BAD_REQUEST  # to a leader of release 1.2.0
                if not is_unknown_call:
                    problems.append(_name_failure(copies, error))
        if problems:
            raise _incomplete(f"{', and '.join(problems)}; delete the copy there")
        return erasures

    async def _find_copies(self, stream: Stream, message: MqttMessage, *, copies: Stream, prefix: str) -> _Copies:
        """Return the copies that wait for a subscriber or are retained, unless an equal message may own them."""
        has_filters = stream.config.subject_transform is not None
        topics = stream.config.subjects if has_filters else [message.subject]
        search = FindPayload(
            subjects=[prefix + topic for topic in topics],
            has_filters=has_filters,
            digest=message.digest,
            start_ns=0,
            end_ns=_END_OF_TIME_NS,
        )
        search_for_equals = replace(search, subjects=[">" if has_filters else message.subject], stops_at_first=True)
        near = await self._find(copies, _around(search, message, before_ns=COPY_BEFORE_NS, after_ns=COPY_AFTER_NS))
        if near and await self._find(
            stream, _around(search_for_equals, message, before_ns=_REACH_NS, after_ns=_REACH_NS)
        ):
            return _Copies([])
        if near and has_filters:
            # The message's topic is unknown, so these may have been published to other ones.
            return _Copies([], _name_equal(copies, near[0]))
        try:
            # One from another time may be the only copy of another message, so it is reported and not erased.
            far = set(await self._find(copies, search)) - set(near)
            if far and not await self._find(stream, search_for_equals):
                return _Copies(near, _name_equal(copies, min(far)))
        except ApiError as error:
            return _Copies(near, _name_failure(copies, error))
        return _Copies(near)

    async def _wait_for_will(self, message: MqttMessage, *, sessions: Stream, prefix: str) -> _Copies:
        """Wait until no current record has the message as its will. A router writes that just before it publishes."""
        if not message.payload_bytes:
            return _Copies([])
        search = FindPayload(
            subjects=[f"{prefix}*.state.*"],
            has_filters=True,
            digest=message.digest,
            start_ns=message.time_ns - _REACH_NS,
            end_ns=message.time_ns + _REACH_NS,
            stops_at_first=True,
            will_bytes=message.payload_bytes,
        )
        if records := await self._find(sessions, search):
            return _Copies([], _name_equal(sessions, records[0]))
        return _Copies([])

    async def _find(self, stream: Stream, search: FindPayload) -> list[int]:
        return (await self._rpc.call_leader(stream.group, search)).seqs


def _around(search: FindPayload, message: MqttMessage, *, before_ns: int, after_ns: int) -> FindPayload:
    return replace(search, start_ns=message.time_ns - before_ns, end_ns=message.time_ns + after_ns)
