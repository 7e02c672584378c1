"""The parts of a tier's objects that this node has fetched most recently, as files on its disk.

The cache is not durable, and checks nothing: the engine verifies every byte. A disk that fails only makes it miss.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from natsfleet.jetstream_node.tiers.devices import NodeDisk

READ_TIMEOUT_S: Final = 2.0
WRITES_MAX: Final = 16
"""While so many parts wait for the disk, further ones are not cached."""
FILE_BYTES_MIN: Final = 16 << 10
"""A smaller part counts as this size, which bounds the number of files."""


class Part(NamedTuple):
    """A range of the object `name`."""

    name: str
    offset: int
    size: int

    @property
    def charged_bytes(self) -> int:
        return max(self.size, FILE_BYTES_MIN)


class Fetch:
    """A part on its way into the cache. It `is_wanted` until its object is forgotten."""

    __slots__ = ("is_wanted", "part")

    def __init__(self, part: Part) -> None:
        self.part = part
        self.is_wanted = True


class PartCache:
    """Drops the least recently used parts above `bytes_max`. `numbers` names the files of all caches of the node."""

    def __init__(self, disk: NodeDisk, numbers: Iterator[int], *, bytes_max: int) -> None:
        self._disk = disk
        self._numbers = numbers
        self.bytes_max = bytes_max
        self.used_bytes = 0
        self.hits = 0
        self.misses = 0
        self._files = OrderedDict[Part, int]()
        self._by_object: dict[str, list[Part]] = {}
        self._fetches = list[Fetch]()
        self._writes = 0
        self._unremoved = list[int]()

    async def read(self, part: Part) -> bytes | None:
        data = None
        if (number := self._files.get(part)) is not None:
            self._files.move_to_end(part)
            with trio.move_on_after(READ_TIMEOUT_S), suppress(OSError):
                data = await self._disk.read_cached(number)
        if data is None or len(data) != part.size:
            self.drop(part)
            self.misses += 1
            return None
        self.hits += 1
        return data

    def expect(self, part: Part) -> Fetch:
        """Call this when the part is requested. `keep` may follow, and `end_fetch` must."""
        fetch = Fetch(part)
        self._fetches.append(fetch)
        return fetch

    def end_fetch(self, fetch: Fetch) -> None:
        self._fetches.remove(fetch)

    async def keep(self, fetch: Fetch, data: bytes) -> None:
        part = fetch.part
        if not fetch.is_wanted or self._writes >= WRITES_MAX or part.charged_bytes > self.bytes_max:
            return
        number = next(self._numbers)
        is_written = False
        self._writes += 1
        self.used_bytes += part.charged_bytes
        try:
            await self.trim()
            if fetch.is_wanted and self.used_bytes <= self.bytes_max:
                with suppress(OSError):
                    is_written = await self._disk.write_cached(number, data)
        finally:
            self._writes -= 1
            if is_written and fetch.is_wanted and part not in self._files:
                self._files[part] = number
                self._by_object.setdefault(part.name, []).append(part)
            else:
                self.used_bytes -= part.charged_bytes
                self._unremoved.append(number)
        await self.trim()

    def drop(self, part: Part) -> None:
        """Forget a part. Its file stays until the next `trim`."""
        if (number := self._files.pop(part, None)) is None:
            return
        self.used_bytes -= part.charged_bytes
        self._unremoved.append(number)
        self._by_object[part.name].remove(part)
        if not self._by_object[part.name]:
            del self._by_object[part.name]

    def forget(self, name: str) -> None:
        """Drop the parts of an object, also those that are being fetched."""
        for fetch in self._fetches:
            if fetch.part.name == name:
                fetch.is_wanted = False
        for part in list(self._by_object.get(name, ())):
            self.drop(part)

    def forget_each(self, is_selected: Callable[[str], bool]) -> None:
        """Like `forget`, for all objects whose name is selected."""
        for name in [*self._by_object, *(fetch.part.name for fetch in self._fetches)]:
            if is_selected(name):
                self.forget(name)

    async def trim(self) -> None:
        """Drop parts down to the limit, and remove the files of all dropped parts."""
        while self._files and self.used_bytes > self.bytes_max:
            self.drop(next(iter(self._files)))
        numbers = self._unremoved
        if not numbers:
            return
        self._unremoved = []
        try:
            await self._disk.remove_cached(numbers)
        except OSError:
            self._unremoved += numbers
