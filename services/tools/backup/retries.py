"""Repeats a command's requests to a remote storage while they fail for a passing reason."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Final, TypeVar

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.object_storage.storage import Listed, Storage, StorageError
from natsfleet.tools.command import STOPPING, progress

T = TypeVar("T")

RETRY_FOR_S: Final = 180.0
PAUSE_S_MIN: Final = 0.5
PAUSE_S_MAX: Final = 15.0


class OutageError(CommandError):
    """The storage has not answered for so long that no other object is worth a try."""


class RetriedStorage:
    """A storage that raises CommandError in place of StorageError."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._has_answered = False
        self._has_given_up = False

    def __str__(self) -> str:
        return str(self._storage)

    def get(self, name: str) -> bytes | None:
        return self._call(lambda: self._storage.get(name))

    def get_range(self, name: str, *, offset: int, size: int) -> bytes | None:
        return self._call(lambda: self._storage.get_range(name, offset=offset, size=size))

    def put(self, name: str, data: bytes) -> None:
        self._call(lambda: self._storage.put(name, data))

    def delete(self, name: str) -> None:
        self._call(lambda: self._storage.delete(name))

    def list(self, folder: str) -> dict[str, Listed]:
        return self._call(lambda: self._storage.list(folder))

    def list_folders(self, folder: str) -> set[str]:
        return self._call(lambda: self._storage.list_folders(folder))

    def remove_folder(self, folder: str) -> None:
        self._call(lambda: self._storage.remove_folder(folder))

    def _call(self, request: Callable[[], T]) -> T:
        """Repeat a request with growing pauses."""
        deadline_s = time.monotonic() + RETRY_FOR_S
        pause_s = PAUSE_S_MIN
        while True:
            try:
                result = request()
            except StorageError as error:
                cause = str(error)
                # A server that has never answered is more likely misnamed than down.
                if error.failure == "lasting" or (error.failure == "unreachable" and not self._has_answered):
                    raise CommandError(cause) from None
            else:
                self._has_answered = True
                return result
            if pause_s == PAUSE_S_MIN and not self._has_given_up:
                progress(f"  warning: {cause}; trying again for up to {RETRY_FOR_S:.0f} s")
            left_s = max(deadline_s - time.monotonic(), 0)
            if self._has_given_up or left_s <= 0 or STOPPING.wait(min(random.uniform(pause_s / 2, pause_s), left_s)):
                self._has_given_up = True  # what remains is the clean-up, which must not take as long again
                raise OutageError(cause)
            pause_s = min(2 * pause_s, PAUSE_S_MAX)
