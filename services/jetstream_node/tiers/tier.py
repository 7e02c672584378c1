"""One tier as this node uses it: its requests with their time limits, its cache, and what they show about its health."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias, TypeVar, get_args

import trio

from natsfleet.jetstream_node.tiers.cache import Part, PartCache
from natsfleet.jetstream_node.tiers.devices import ObjectStore
from natsfleet.jetstream_node.tiers.fair_slots import FairSlots
from natsfleet.jetstream_node.tiers.health import RequestKind, TierHealth
from natsfleet.shared.config.options.tiers import TierOptions
from natsfleet.shared.object_storage.storage import Storage, StorageError
from natsfleet.shared.system.reports import TierRequests

T = TypeVar("T")

READS_MAX: Final = 32
OTHER_REQUESTS_MAX: Final = 12
"""Uploads, deletes and listings have slots of their own, so no reader waits behind them."""
TIMEOUTS_S: Final[dict[RequestKind, float]] = {"get": 30, "put": 330, "delete": 30, "list": 300}
"""The client for S3 gives up a put sooner, so one that is reported as failed has usually ended."""
STAMP_TIMEOUT_S: Final = 10.0
NODE: Final = ""
"""Takes the place of an account in the node's own requests."""

OwnerCheck: TypeAlias = Callable[["Tier", str], Awaitable[None]]
"""Raises StorageError unless the object with that name may be changed. It runs once the request has its slot."""


class Tier:
    """Each request is tried once, and raises StorageError. The accounts share the slots fairly."""

    def __init__(self, options: TierOptions, store: ObjectStore, cache: PartCache) -> None:
        self.options = options
        self.cache: Final = cache
        self.health: Final = TierHealth()
        self.uploaded_bytes = 0
        self.downloaded_bytes = 0
        self._store = store
        self._reads = FairSlots(READS_MAX)
        self._others = FairSlots(OTHER_REQUESTS_MAX)
        self._requests = Counter[RequestKind]()
        self._failures = Counter[RequestKind]()
        self._durations_s = defaultdict[RequestKind, float](float)

    @property
    def name(self) -> str:
        return self.options.name

    def reconfigure(self, options: TierOptions, store: ObjectStore) -> None:
        self.options = options
        self.cache.bytes_max = options.cache_bytes
        self._store = store

    async def get_part(self, part: Part, *, account: str) -> bytes | None:
        """Return None if the object does not exist."""

        def get(storage: Storage) -> bytes | None:
            return storage.get_range(part.name, offset=part.offset, size=part.size)

        async with self._reads.hold(account):
            data = await self._request("get", get, size=part.size)
        self.downloaded_bytes += len(data or b"")
        return data

    async def put(self, name: str, data: bytes, *, account: str, check: OwnerCheck) -> None:
        async with self._others.hold(account):
            await check(self, name)
            await self._request("put", lambda storage: storage.put(name, data), size=len(data))
        self.uploaded_bytes += len(data)

    async def delete(self, name: str, *, account: str, check: OwnerCheck) -> None:
        async with self._others.hold(account):
            await check(self, name)
            await self._request("delete", lambda storage: storage.delete(name))

    async def list_objects(self, folder: str) -> list[str]:
        async with self._others.hold(NODE):
            return await self._request("list", lambda storage: sorted(storage.list(folder)))

    async def list_folders(self, folder: str) -> list[str]:
        async with self._others.hold(NODE):
            return await self._request("list", lambda storage: sorted(storage.list_folders(folder)))

    async def remove_folder(self, folder: str) -> None:
        """Remove a folder if it is empty. That is no request to a bucket, so it says nothing about its health."""
        with trio.move_on_after(TIMEOUTS_S["delete"]):
            await self._store.run(lambda storage: storage.remove_folder(folder))

    async def get_stamp(self, name: str) -> bytes | None:
        return await self._request("get", lambda storage: storage.get(name), timeout_s=STAMP_TIMEOUT_S)

    async def put_stamp(self, name: str, data: bytes) -> None:
        await self._request("put", lambda storage: storage.put(name, data), timeout_s=STAMP_TIMEOUT_S)

    def count_requests(self) -> list[TierRequests]:
        return [
            TierRequests(kind, self._requests[kind], self._failures[kind], self._durations_s[kind])
            for kind in get_args(RequestKind)
        ]

    async def _request(
        self, kind: RequestKind, request: Callable[[Storage], T], *, size: int = 0, timeout_s: float = 0
    ) -> T:
        started_s = trio.current_time()
        number = self.health.begin(kind, size=size, now_s=started_s)
        try:
            result = await self._run_within(request, timeout_s or TIMEOUTS_S[kind])
        except StorageError as error:
            self._failures[kind] += 1
            self.health.fail(number, error, now_s=trio.current_time())
            raise
        else:
            self.health.succeed(number, now_s=trio.current_time())
            return result
        finally:
            self.health.abandon(number)
            self._requests[kind] += 1
            self._durations_s[kind] += trio.current_time() - started_s

    async def _run_within(self, request: Callable[[Storage], T], timeout_s: float) -> T:
        with trio.move_on_after(timeout_s):
            return await self._store.run(request)
        raise StorageError(f"{self.options.url} has not answered within {timeout_s:g} s", "unreachable")
