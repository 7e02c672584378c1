"""Reads and writes the records in an account's `$MQTT_sessions` stream.

A session's state is written with compare-and-set. Its other records are written on condition that the state is
unchanged, which fences a router that has lost the session. An empty record is a delete marker and removes itself.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from natsfleet.router.jetstream.client import RejectedError
from natsfleet.router.jetstream.records import CONFLICTS, RecordReader
from natsfleet.router.mqtt.client import Client, ConflictError
from natsfleet.router.mqtt.streams import SESSIONS
from natsfleet.shared.wire.lines import encode_line

STATE: Final = "state."
SUBSCRIPTIONS: Final = "subscriptions."
IN_FLIGHT: Final = "inflight."
MEMBERS: Final = "members."
"""The kinds of record. A record's name is its kind and a key."""

TRANSIENT_TTL: Final = b"Nats-TTL:60\r\n"
HEADER_BYTES: Final = 512
"""Room for the headers of a record, including those that a direct get adds."""


class Fence(NamedTuple):
    """The sequence at which a router claimed the session with this key."""

    key: str
    seq: int


class SessionStore(RecordReader):
    """`prefix` is set once the stream is open."""

    _client: Client

    def __init__(self, client: Client) -> None:
        super().__init__(client, stream=SESSIONS, prefix="")

    async def replace(self, name: str, payload: bytes, *, seq: int) -> int:
        """Replace the record that has `seq`, and return the new sequence. Raise ConflictError if it has changed."""
        try:
            return await self._write(name, payload, b"Nats-Expected-Last-Subject-Sequence:%d\r\n" % seq)
        except ConflictError:
            # An attempt whose PubAck was lost may have succeeded.
            if (found := await self.read(name)).payload == payload and found.seq > seq:
                return found.seq
            raise

    async def write(self, name: str, payload: bytes, *, fence: Fence) -> None:
        """Raise ConflictError if the session's state has changed since `fence`."""
        await self._write(name, payload, self._fence_lines(fence))

    async def write_transient(self, name: str, payload: bytes) -> None:
        """Write a record that removes itself."""
        await self._write(name, payload, TRANSIENT_TTL if payload else b"")

    def fence_headers(self, fence: Fence) -> bytes:
        """Return the header block with which the engine writes a session's in-flight record."""
        return b"NATS/1.0\r\n" + self._fence_lines(fence) + b"\r\n"

    def check_size(self, payload: bytes) -> None:
        """Raise RejectedError for a record that could not cross a route or leafnode connection."""
        if len(payload) + HEADER_BYTES > (limit := self._client.settings.max_payload_bytes):
            raise RejectedError(f"the session record would exceed max_payload ({limit} bytes)")

    def _fence_lines(self, fence: Fence) -> bytes:
        name = "Nats-Expected-Last-Subject-Sequence"
        return encode_line(f"{name}:{fence.seq}") + encode_line(f"{name}-Subject:{self.prefix}{STATE}{fence.key}")

    async def _write(self, name: str, payload: bytes, lines: bytes) -> int:
        self.check_size(payload)
        headers = b"NATS/1.0\r\n" + lines + (b"" if payload else TRANSIENT_TTL) + b"\r\n"
        try:
            return (await self._client.publish(self.prefix + name, payload, headers=headers)).seq
        except RejectedError as error:
            if error.err_code in CONFLICTS:
                raise ConflictError from None
            raise
