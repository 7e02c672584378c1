"""What a connection has found out and may rely on for a while."""

from __future__ import annotations

import time
from typing import Generic, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from natsfleet.shared.client.client import Client

T = TypeVar("T")


class _Note(NamedTuple, Generic[T]):
    value: T
    expiry_s: float


class Notes(Generic[T]):
    """Values by connection and name. Those of a connection end with it, and its oldest makes room for a new one."""

    def __init__(self, *, lifetime_s: float, count_max: int) -> None:
        self._lifetime_s = lifetime_s
        self._count_max = count_max
        self._notes: WeakKeyDictionary[Client, dict[str, _Note[T]]] = WeakKeyDictionary()

    def get(self, client: Client, name: str) -> T | None:
        notes = self._notes.get(client)
        note = None if notes is None else notes.get(name)
        if note is None or note.expiry_s < time.monotonic():
            return None
        return note.value

    def set(self, client: Client, name: str, value: T) -> None:
        notes = self._notes.setdefault(client, {})
        notes.pop(name, None)
        if len(notes) >= self._count_max:
            del notes[next(iter(notes))]
        notes[name] = _Note(value, time.monotonic() + self._lifetime_s)
