"""Reads, changes and lists the keys of a bucket, with the messages that the client libraries use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias

from msgspec.structs import replace

from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.client.user_client import UserClient
from natsfleet.shared.operations.conditions import ATTEMPTS_MAX, Condition
from natsfleet.shared.operations.errors import ConditionError, ConflictError
from natsfleet.shared.operations.messages import find_latest, is_mirror
from natsfleet.shared.operations.names import check_filter, check_key, check_name
from natsfleet.shared.operations.publishing import Outgoing, encode_headers, store
from natsfleet.shared.operations.readers import Selection, read_latest

Operation: TypeAlias = Literal["put", "delete", "purge"]

DELETE_HEADERS: Final = ("KV-Operation: DEL",)
PURGE_HEADERS: Final = ("KV-Operation: PURGE", "Nats-Rollup: sub")


def find_operation(stored: StoredMessage) -> Operation:
    """Return what a message of a bucket does to its key."""
    if not stored.hdrs:
        return "put"
    for header in stored.headers:
        if header.name == "KV-Operation" and header.value in ("DEL", "PURGE"):
            return "delete" if header.value == "DEL" else "purge"
        if header.name == "Nats-Marker-Reason":
            return "delete" if header.value == "Remove" else "purge"
    return "put"


def is_marker(stored: StoredMessage) -> bool:
    return find_operation(stored) != "put"


def key_of(stored: StoredMessage) -> str:
    return stored.subject.split(".", 2)[-1]


class Bucket:
    """One bucket, for one user."""

    __slots__ = ("_client", "_name", "_stream")

    def __init__(self, client: UserClient, name: str) -> None:
        self._client = client
        self._name = check_name(name)
        self._stream = f"KV_{name}"

    async def find_last(self, key: str) -> StoredMessage | None:
        """Return the key's last message, which may be a marker."""
        return await find_latest(self._client, self._stream, prefix="$KV", rest=check_key(key))

    async def write(self, key: str, value: bytes, headers: Sequence[str], *, after: int | None) -> int:
        """Store a value or a marker, and return its revision. If `after` is set, it must be the last one, or 0 for none."""
        lines = [*headers, f"Nats-Expected-Stream: {self._stream}"]
        if after is not None:
            lines.append(f"Nats-Expected-Last-Subject-Sequence: {after}")
        message = Outgoing(f"$KV.{self._name}.{check_key(key)}", value, encode_headers(lines))
        ack = await store(self._client, self._stream, message, what="key")
        return ack.seq

    async def write_if(self, condition: Condition, key: str, value: bytes, headers: Sequence[str]) -> int:
        """Like `write`. The usual conditions need no permission to read."""
        if condition.is_empty:
            return await self.write(key, value, headers, after=None)
        required = condition.required
        if condition.excluded is None and required is not None and len(required.numbers) == 1:
            return await self.write(key, value, headers, after=min(required.numbers))
        after = 0 if required is None else await self._check(condition, key)
        for _ in range(ATTEMPTS_MAX):
            try:
                return await self.write(key, value, headers, after=after)
            except ConditionError:
                after = await self._check(condition, key)
        raise ConflictError(f"other writers keep changing the key {key}")

    async def _check(self, condition: Condition, key: str) -> int:
        """Return the sequence of the key's last message, or 0. Raise ConditionError."""
        last = await self.find_last(key)
        condition.check(None if last is None or is_marker(last) else last.seq)
        return 0 if last is None else last.seq

    async def select(self, keys: str) -> Selection:
        """Select the current values of the keys that match a filter."""
        name = "*" if await is_mirror(self._client, self._stream) else self._name
        return Selection(stream=self._stream, subject=f"$KV.{name}.{check_filter(keys)}", start="last_per_subject")

    async def list_keys(self, keys: str) -> list[StoredMessage]:
        """Return the last message of each key that exists, without its value, in the order of the keys."""
        latest = await read_latest(self._client, replace(await self.select(keys), headers_only=True))
        return sorted((each for each in latest if not is_marker(each)), key=key_of)
