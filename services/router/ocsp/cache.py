"""The cache of peers' OCSP responses. Its file has the format of nats-server: JSON with S2-compressed responses.

The file is not trusted: the caller verifies every response that it takes from the cache.
"""

from __future__ import annotations

import fcntl
import os
from collections import Counter
from datetime import UTC, datetime
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from natsfleet.router.ocsp.responses import CertificateInfo, Response, Status
from natsfleet.shared.config.options.tls import OcspCacheOptions
from natsfleet.shared.engine.native import S2Error, S2Session
from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.shared.wire.untrusted_json import BULK_BYTES_MAX, InvalidJsonError, decode_json

FILE_NAME: Final = "cache.json"
ENTRIES_MAX: Final = 100_000

_COMPRESSION: Final = "s2_fast"
_UNSET_TIME: Final = datetime.min.replace(tzinfo=UTC)


class CacheEntry(Struct, frozen=True, kw_only=True):
    """One response, with nats-server's field names. `resp` is compressed."""

    subject: str = ""
    cached_at: datetime
    resp_status: Status
    resp_expires: datetime = _UNSET_TIME
    resp: bytes


class CacheStatistics(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`ocsp_peer_cache` in VARZ."""

    cache_type: str
    cache_hits: int = 0
    cache_misses: int = 0
    cached_responses: int = 0
    cached_revoked_responses: int = 0
    cached_good_responses: int = 0
    cached_unknown_responses: int = 0


Changes: TypeAlias = dict[str, CacheEntry | None]
"""New entries by fingerprint, and None for removed ones."""


class ResponseCache:
    """Responses by certificate fingerprint. A cache of type `none` stays empty. Changes are recorded if `is_saved`."""

    def __init__(self, options: OcspCacheOptions, entries: dict[str, CacheEntry], *, is_saved: bool) -> None:
        self._is_saved = is_saved
        self.options = options
        self._entries = entries
        self._changes: Changes = {}
        self._hits = self._misses = 0

    def get(self, fingerprint: str) -> bytes | None:
        """Return the DER response, or None if there is none or it is damaged."""
        entry = self._entries.get(fingerprint)
        try:
            return None if entry is None else S2Session(_COMPRESSION).receive(entry.resp)
        except S2Error:
            return None

    def count(self, *, is_hit: bool) -> None:
        """Record whether a lookup found a usable response."""
        self._hits, self._misses = self._hits + is_hit, self._misses + (not is_hit)

    def put(self, certificate: CertificateInfo, response: Response, *, now_ns: int) -> None:
        """Store a verified response. A full cache first drops its oldest entry that is not a revocation."""
        if self.options.kind == "none":
            return
        if self._entries.pop(certificate.fingerprint, None) is None and len(self._entries) >= ENTRIES_MAX:
            unrevoked = (key for key, entry in self._entries.items() if entry.resp_status != "revoked")
            self._remove(next(unrevoked, next(iter(self._entries))))
        self._entries[certificate.fingerprint] = CacheEntry(
            subject=certificate.subject,
            cached_at=_moment(now_ns),
            resp_status=response.status,
            resp_expires=_UNSET_TIME if response.next_update_ns is None else _moment(response.next_update_ns),
            resp=S2Session(_COMPRESSION).compress(response.der),
        )
        self._record(certificate.fingerprint)

    def discard(self, fingerprint: str) -> None:
        """Remove an unusable response, except a revocation with `preserve_revoked`."""
        entry = self._entries.get(fingerprint)
        if entry is not None and not (entry.resp_status == "revoked" and self.options.preserve_revoked):
            self._remove(fingerprint)

    def entries(self) -> dict[str, CacheEntry]:
        """Return a copy of all entries."""
        return dict(self._entries)

    def take_changes(self) -> Changes:
        """Return what has changed since the last call."""
        changes, self._changes = self._changes, {}
        return changes

    def restore_changes(self, changes: Changes) -> None:
        """Take back changes that could not be saved. Removals are dropped, which keeps the backlog bounded."""
        kept: Changes = {key: self._entries[key] for key in changes if key in self._entries}
        self._changes = kept | self._changes

    def statistics(self) -> CacheStatistics:
        statuses = Counter(entry.resp_status for entry in self._entries.values())
        return CacheStatistics(
            cache_type=self.options.kind,
            cache_hits=self._hits,
            cache_misses=self._misses,
            cached_responses=len(self._entries),
            cached_revoked_responses=statuses["revoked"],
            cached_good_responses=statuses["good"],
            cached_unknown_responses=statuses["unknown"],
        )

    def _remove(self, fingerprint: str) -> None:
        del self._entries[fingerprint]
        self._record(fingerprint)

    def _record(self, fingerprint: str) -> None:
        if self._is_saved:
            self._changes[fingerprint] = self._entries.get(fingerprint)


def load_entries(directory: str) -> dict[str, CacheEntry]:
    """Read the file, if there is one. Raise OSError or InvalidJsonError if it is unusable."""
    try:
        with open(os.path.join(directory, FILE_NAME), "rb") as file:
            return decode_json(file.read(), dict[str, CacheEntry], bytes_max=BULK_BYTES_MAX)
    except FileNotFoundError:
        return {}


def save_changes(directory: str, changes: Changes) -> None:
    """Apply changes to the file under a lock, because the routers of a node share it. Blocks; may raise OSError."""
    os.makedirs(directory, mode=0o700, exist_ok=True)
    lock = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            stored = load_entries(directory)
        except InvalidJsonError:
            stored = {}  # The damage was reported when the cache was loaded.
        entries = {key: entry for key, entry in (stored | changes).items() if entry is not None}
        write_atomically(os.path.join(directory, FILE_NAME), msgspec.json.encode(entries))
    finally:
        os.close(lock)


def _moment(unix_ns: int) -> datetime:
    return datetime.fromtimestamp(unix_ns // 1_000_000_000, UTC)
