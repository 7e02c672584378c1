"""All blocking work of the tiers: the requests to an object store, and the files on this node's disk.

Each call runs on a thread, which a cancellation abandons. A simulator can put classes of its own in their place.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import trio
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from natsfleet.jetstream_node.storage.default_limit import FULL_DISK_FREE_FRACTION
from natsfleet.jetstream_node.tiers.places import DIRECTORY, open_storage, save_options
from natsfleet.shared.config.options.tiers import TierOptions
from natsfleet.shared.files.atomic_write import fsync_directory, write_atomically
from natsfleet.shared.object_storage.storage import Storage, StorageError

T = TypeVar("T")

STORE_THREADS_MAX: Final = 96
"""For one tier. A request that has timed out keeps its thread until the store or the library gives up."""
DISK_THREADS_MAX: Final = 8
SPARE_BYTES_MAX: Final = 4 << 30
"""The cache leaves this much of a large disk to the streams, and a tenth of a small one."""
_DIRECTORY_MODE: Final = 0o700
_RANDOM_BYTES: Final = 32
_STORE_ID_BYTES: Final = 6


class ObjectStore:
    """A tier's bucket or directory. It is opened by the first request that finds its settings in order."""

    def __init__(self, options: TierOptions, warn: Callable[[str], None]) -> None:
        self._options = options
        self._warn = warn
        self._storage: Storage | None = None
        self._opening = trio.Lock()
        self._threads = trio.CapacityLimiter(STORE_THREADS_MAX)

    async def run(self, request: Callable[[Storage], T]) -> T:
        """Return the result of one call of a method of the storage. Raise StorageError."""
        storage = self._storage or await self._open()
        try:
            return await trio.to_thread.run_sync(request, storage, abandon_on_cancel=True, limiter=self._threads)
        except OSError as error:
            raise StorageError(str(error)) from None

    async def _open(self) -> Storage:
        warnings = list[str]()
        async with self._opening:
            if self._storage is None:
                self._storage = await trio.to_thread.run_sync(
                    lambda: open_storage(self._options, warn=warnings.append),
                    abandon_on_cancel=True,
                    limiter=self._threads,
                )
        for text in warnings:
            self._warn(text)
        return self._storage


class NodeDisk:
    """The directory `tiers` of the store. Its methods raise OSError.

    If the store `is_encrypted`, the cache has a key that ends with the process, since not every object has a key.
    """

    def __init__(self, store_directory: str, *, is_encrypted: bool, random_bytes: Callable[[int], bytes]) -> None:
        self._store_directory = store_directory
        self._directory = Path(store_directory, DIRECTORY)
        self._cache = self._directory / "cache"
        self._random_bytes = random_bytes
        self._cipher = SecretBox(random_bytes(SecretBox.KEY_SIZE)) if is_encrypted else None
        self._threads = trio.CapacityLimiter(DISK_THREADS_MAX)

    async def empty_cache(self) -> None:
        """Remove what an earlier process has cached. That may include messages that were securely deleted since."""

        def empty() -> None:
            with suppress(FileNotFoundError):
                shutil.rmtree(self._cache)
            self._directory.mkdir(_DIRECTORY_MODE, exist_ok=True)
            self._cache.mkdir(_DIRECTORY_MODE)

        await self._run(empty)

    async def read_store_id(self) -> int:
        """Return a number that a copy of the store's files does not have, because it depends on an inode."""

        def read() -> int:
            path = self._directory / "store-id"
            if not path.exists():
                fsync_directory(self._store_directory)
                write_atomically(str(path), f"{self._random_bytes(_RANDOM_BYTES).hex()}\n".encode())
            digest = hashlib.sha256(b"%b%d" % (path.read_bytes(), path.stat().st_ino)).digest()
            # All IDs have as many digits, so the size of a message does not depend on the inode.
            return 10**15 + int.from_bytes(digest[:_STORE_ID_BYTES])

        return await self._run(read)

    async def save_options(self, tiers: Sequence[TierOptions]) -> None:
        await self._run(lambda: save_options(self._store_directory, tiers))

    async def read_cached(self, number: int) -> bytes | None:
        """Return a file of the cache, or None if it has been changed."""

        def read() -> bytes | None:
            data = (self._cache / str(number)).read_bytes()
            if self._cipher is None:
                return data
            try:
                return self._cipher.decrypt(data, number.to_bytes(SecretBox.NONCE_SIZE))
            except CryptoError:
                return None

        return await self._run(read)

    async def write_cached(self, number: int, data: bytes) -> bool:
        """Write a file under a new number, without an fsync. Return False if the streams need the space."""

        def write() -> bool:
            if self._is_nearly_full():
                return False
            content = data
            if self._cipher is not None:
                content = self._cipher.encrypt(data, number.to_bytes(SecretBox.NONCE_SIZE)).ciphertext
            (self._cache / str(number)).write_bytes(content)
            return True

        return await self._run(write)

    async def remove_cached(self, numbers: Sequence[int]) -> None:
        def remove() -> None:
            for number in numbers:
                with suppress(FileNotFoundError):
                    os.unlink(self._cache / str(number))

        await self._run(remove)

    async def is_nearly_full(self) -> bool:
        return await self._run(self._is_nearly_full)

    def _is_nearly_full(self) -> bool:
        disk = shutil.disk_usage(self._store_directory)
        return disk.free < min(disk.total * FULL_DISK_FREE_FRACTION, SPARE_BYTES_MAX)

    async def _run(self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._threads)
