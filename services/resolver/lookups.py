"""The interface of the sources from which missing account JWTs are fetched."""

from __future__ import annotations

from typing import Protocol


class FetchError(Exception):
    """A JWT could not be fetched. The message gives the reason."""


class Lookups(Protocol):
    """Other servers' resolvers, or a URL."""

    async def find(self, account: str, *, timeout_s: float) -> str:
        """Return an account's unverified JWT. Raise FetchError."""
        ...
