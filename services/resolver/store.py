"""Account JWT storage, in memory and on disk."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from typing import Final

from services.shared.config.options.operators import ResolverDirectory
from services.shared.files.jwt_store import delete_jwt_file, read_jwt_files, write_jwt_file

DIGEST_BYTES: Final = 32
SECOND_NS: Final = 1_000_000_000


class StoreFullError(Exception):
    """The store has reached its account limit."""


class ClaimsStore:
    """JWTs by account, written through to the directory if there is one."""

    __slots__ = ("_clock_s", "_directory", "_last_used_s", "_tokens")

    def __init__(self, directory: ResolverDirectory | None, clock_s: Callable[[], float] = lambda: 0.0) -> None:
        """Load the directory; may raise OSError. `clock_s` is the clock for cache TTLs."""
        self._directory = directory
        self._clock_s = clock_s
        self._last_used_s: dict[str, float] = {}
        self._tokens: dict[str, str] = {}
        self.reload()

    def reload(self) -> None:
        """Reread the directory to pick up external changes. May raise OSError."""
        if self._directory is not None:
            self._tokens = read_jwt_files(self._directory.path)

    @property
    def tokens(self) -> Mapping[str, str]:
        """The JWTs by account."""
        return self._tokens

    def find(self, account: str) -> str:
        """Return an account's JWT and mark it as recently used, or return an empty string."""
        token = self._tokens.get(account, "")
        if token:
            self._touch(account)
        return token

    def put(self, account: str, token: str, *, is_preloaded: bool = False) -> bool:
        """Store a JWT and return whether it changed. May raise StoreFullError or OSError."""
        if self._tokens.get(account) == token:
            return False
        directory = self._directory
        if directory is not None:
            if directory.limit and not is_preloaded and account not in self._tokens:
                self._ensure_capacity(directory)
            write_jwt_file(directory.path, account, token)
        self._tokens[account] = token
        self._touch(account)
        return True

    def _ensure_capacity(self, directory: ResolverDirectory) -> None:
        while len(self._tokens) >= directory.limit:
            if not directory.is_cache:
                raise StoreFullError("jwt store is full")
            self.remove(next(iter(self._tokens)))

    def _touch(self, account: str) -> None:
        """Mark a cache entry as most recently used."""
        if self._directory is not None and self._directory.is_cache:
            self._tokens[account] = self._tokens.pop(account)
            self._last_used_s[account] = self._clock_s()

    def expire(self) -> None:
        """Evict entries that have been unused for the cache TTL. May raise OSError."""
        ttl_s = 0 if self._directory is None else self._directory.ttl_ns / SECOND_NS
        if ttl_s:
            now_s = self._clock_s()
            for account in [
                name for name in self._tokens if now_s - self._last_used_s.setdefault(name, now_s) >= ttl_s
            ]:
                self.remove(account)

    def remove(self, account: str) -> bool:
        """Remove an account and return whether it existed. May raise OSError."""
        if account not in self._tokens:
            return False
        if self._directory is not None:
            hard_delete = self._directory.deletes_files or self._directory.is_cache
            delete_jwt_file(self._directory.path, account, hard_delete=hard_delete)
        del self._tokens[account]
        self._last_used_s.pop(account, None)
        return True

    def digest(self) -> bytes:
        """Return an order-independent hash of all JWTs, for comparison between servers."""
        digest = 0
        for token in self._tokens.values():
            digest ^= int.from_bytes(hashlib.sha256(token.encode()).digest())
        return digest.to_bytes(DIGEST_BYTES)
