"""Account JWT storage, in memory and on disk."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import reduce
from operator import xor
from typing import Final

from natsfleet.shared.config.options.operators import ResolverDirectory
from natsfleet.shared.files.atomic_write import fsync_directory
from natsfleet.shared.files.jwt_store import (
    delete_jwt_file,
    read_deleted_jwts,
    read_jwt_files,
    record_delete,
    write_jwt_file,
)
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import decode_unverified, get_claim, read_issue_time_s

DIGEST_BYTES: Final = 32
SECOND_NS: Final = 1_000_000_000


class StoreFullError(Exception):
    """The store has reached its account limit."""


class ClaimsStore:
    """JWTs by account, written through to the directory if there is one."""

    def __init__(self, directory: ResolverDirectory | None, clock_s: Callable[[], float] = lambda: 0.0) -> None:
        """Load the directory; may raise OSError. `clock_s` is the clock for cache TTLs."""
        self._directory = directory
        self._clock_s = clock_s
        self._last_used_s: dict[str, float] = {}
        self._tokens: dict[str, str] = {}
        self._deleted: dict[str, str] = {}
        self._expires_s: dict[str, float] = {}
        self._digest = 0
        self._is_batching = False
        self._needs_sync = False
        self.reload()

    def configure(self, directory: ResolverDirectory | None) -> None:
        """Take a reloaded limit, TTL and kind of delete. A reload cannot change the path or the type."""
        self._directory = directory

    def reload(self) -> None:
        """Reread the directory to pick up external changes. May raise OSError."""
        if self._directory is not None:
            self._tokens = read_jwt_files(self._directory.path)
            if self.is_full:
                self._deleted = read_deleted_jwts(self._directory.path)
            self._expires_s.clear()
            self._digest = reduce(xor, map(_hash, self._tokens.values()), 0)

    @property
    def is_full(self) -> bool:
        """Whether the store is meant to hold every account."""
        return self._directory is not None and not self._directory.is_cache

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

    def find_deleted(self, account: str) -> str:
        """Return the record of an account's delete, or an empty string. No JWT up to its issue time is valid any more.

        It is the operator's request, or the account's last JWT if an earlier release has deleted it.
        """
        return "" if account in self._tokens else self._deleted.get(account, "")

    def list_deleted(self) -> dict[str, str]:
        """Return the records of deletes, by account."""
        return {account: record for account, record in self._deleted.items() if account not in self._tokens}

    def unexpired(self, *, now_s: int) -> list[str]:
        """Return the accounts whose JWT has not expired. Signatures are checked where a JWT is used."""
        for account in self._tokens.keys() - self._expires_s.keys():
            self._expires_s[account] = _read_expiry_s(self._tokens[account])
        return [account for account in self._tokens if self._expires_s[account] >= now_s]

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Let the JWTs that are put in the block share one fsync of the directory. They are durable only after `sync`."""
        self._is_batching = True
        try:
            yield
        finally:
            self._is_batching = False

    def sync(self) -> None:
        """Make the JWTs of earlier batches durable. May raise OSError."""
        if self._needs_sync and self._directory is not None:
            fsync_directory(self._directory.path)
            self._needs_sync = False

    def put(self, account: str, token: str, *, is_preloaded: bool = False) -> bool:
        """Store a JWT and return whether it changed. May raise StoreFullError or OSError."""
        if self._tokens.get(account) == token:
            return False
        directory = self._directory
        if directory is not None:
            if directory.limit and not is_preloaded and account not in self._tokens:
                self._ensure_capacity(directory)
            write_jwt_file(directory.path, account, token, syncs_directory=not self._is_batching)
            self._needs_sync = self._is_batching
        self._forget(account)
        self._tokens[account] = token
        self._digest ^= _hash(token)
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

    def delete(self, account: str, request: str) -> bool:
        """Remove an account on the operator's request, and return whether it existed. May raise OSError."""
        is_latest = read_issue_time_s(request) >= read_issue_time_s(self.find_deleted(account))
        if self._directory is not None and self.is_full and is_latest:
            # The record comes first, so that no crash leaves the account both absent and free to return.
            record_delete(self._directory.path, account, request, is_hard=self._directory.deletes_files)
            self._deleted[account] = request
        return self.remove(account)

    def remove(self, account: str) -> bool:
        """Remove an account and return whether it existed. May raise OSError."""
        if account not in self._tokens:
            return False
        if self._directory is not None:
            delete_jwt_file(self._directory.path, account)
        self._forget(account)
        return True

    def _forget(self, account: str) -> None:
        if account in self._tokens:
            self._digest ^= _hash(self._tokens.pop(account))
        self._expires_s.pop(account, None)
        self._last_used_s.pop(account, None)

    def digest(self) -> bytes:
        """Return an order-independent hash of all JWTs, for comparison between servers."""
        return self._digest.to_bytes(DIGEST_BYTES)


def _hash(token: str) -> int:
    return int.from_bytes(hashlib.sha256(token.encode()).digest())


def _read_expiry_s(token: str) -> float:
    """Return a JWT's expiry time. A malformed one counts as expired."""
    try:
        return get_claim(decode_unverified(token), "exp", int) or math.inf
    except (ClaimsError, IndexError):
        return 0
