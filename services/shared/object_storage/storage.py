"""What every place for objects offers, and how it fails."""

from __future__ import annotations

from typing import Literal, NamedTuple, Protocol, TypeAlias

Failure: TypeAlias = Literal["lasting", "passing", "throttled", "unreachable"]
"""A `lasting` failure needs the operator. An `unreachable` server is either down or misnamed."""


class StorageError(Exception):
    """A request has failed, or the settings allow none. The text has no secret."""

    def __init__(self, text: str, failure: Failure = "lasting") -> None:
        super().__init__(text)
        self.failure: Failure = failure


class Listed(NamedTuple):
    """An object's size, and its modification time by the storage's clock."""

    size: int
    modified_s: float


class Storage(Protocol):
    """Named objects. Every method blocks, can be repeated, and raises OSError or StorageError.

    As text it is its location.
    """

    def get(self, name: str) -> bytes | None:
        """Return an object, or None if it does not exist."""

    def get_range(self, name: str, *, offset: int, size: int) -> bytes | None:
        """Return a part of an object, which is shorter if the object ends before it, or None if that does not exist."""

    def put(self, name: str, data: bytes) -> None:
        """Create or replace an object atomically, and return once it is durable."""

    def delete(self, name: str) -> None:
        """Delete an object if it exists."""

    def list(self, folder: str) -> dict[str, Listed]:
        """Return the objects below a folder, by their whole names."""

    def list_folders(self, folder: str) -> set[str]:
        """Return the last parts of the names of the folders directly below a folder. Some may be empty."""

    def remove_folder(self, folder: str) -> None:
        """Remove a folder if it exists and is empty."""
