"""The object store of the tiers. It takes the place of a bucket below the nodes' own code, and can be made to misbehave."""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import trio

from natsfleet.jetstream_node.tiers import collector, service
from natsfleet.shared.config.options.tiers import TierOptions
from natsfleet.shared.object_storage.storage import Listed, Storage, StorageError
from tests.faults.history.clients import Recorder
from tests.faults.history.records import NEVER
from tests.kit.eventually import pace
from tests.simulator.cluster import Cluster
from tests.simulator.marks import Failure
from tests.simulator.processes import Machine

LATENCY_S = 0.005
"""Without a fault, a request and its response each take up to this long."""
COLLECTION_INTERVAL_S = 4.0
COLLECTION_REPEAT_S = 2.0
"""These replace the hour and the half minute after which a node looks for orphans again."""
_STAMP_SUFFIX = "/stamp"


class Place(NamedTuple):
    tier: str
    name: str

    def __str__(self) -> str:
        return f"{self.tier}/{self.name}"


@dataclass
class Upload:
    """An object with messages. It `is_late` if it has arrived after its own deletion."""

    place: Place
    data: bytes
    stored_at: float
    is_late: bool
    deleted_at: float = NEVER


@dataclass
class Contents:
    """What all tiers hold, and what they have held."""

    objects: dict[Place, bytes] = field(default_factory=dict)
    uploads: dict[Place, Upload] = field(default_factory=dict)
    deleted: set[Place] = field(default_factory=set)
    """The places of all deletions, also where there was no object."""
    origins: defaultdict[bytes, set[Place]] = field(default_factory=lambda: defaultdict(set))
    """The objects for which the store has returned each answer."""
    counts: Counter[str] = field(default_factory=Counter)
    """The requests for objects with messages that have taken effect."""

    def find_origins(self, part: bytes) -> set[Place]:
        """Return the objects for which an answer had these bytes. A node divides an answer that has several chunks."""
        found = set[Place]()
        for answer, places in self.origins.items():
            if part in answer:
                found |= places
        return found

    def list_present(self) -> set[Place]:
        """Return the objects with messages."""
        return self.objects.keys() & self.uploads.keys()


@dataclass
class Weaknesses:
    """Each percentage is the share of the requests that the fault hits."""

    failing_percent: int = 0
    throttled_percent: int = 0
    garbled_percent: int = 0
    unanswered_percent: int = 0
    late_s: float = 0
    """A request whose response is lost takes effect up to this long after it has failed."""
    delay_s: float = 0
    hung: dict[Machine, trio.Event] = field(default_factory=dict)
    """The requests of these machines wait for the event."""


class _Answer:
    def __init__(self) -> None:
        self.is_ready = trio.Event()
        self.result: Any = None
        self.error: StorageError | None = None

    def fail(self, error: StorageError) -> None:
        self.error = error
        self.is_ready.set()


class ObjectStore:
    """A request that a node has sent goes on when the node is killed, is paused or gives up."""

    def __init__(self, cluster: Cluster, recorder: Recorder, seed: int) -> None:
        self._cluster = cluster
        self._recorder = recorder
        self._rng = random.Random(f"object store {seed}")
        self.contents = Contents()
        self.weaknesses = Weaknesses()
        self.unfinished_requests = 0

    def install(self) -> None:
        """Have the nodes use this store for every tier."""

        def open_store(options: TierOptions, _warn: Callable[[str], None]) -> _Connection:
            return _Connection(self, options.name)

        service.ObjectStore = open_store
        collector.INTERVAL_S = COLLECTION_INTERVAL_S
        collector.REPEAT_S = COLLECTION_REPEAT_S

    async def send(self, tier: str, request: Callable[[Storage], Any]) -> Any:
        scheduler = self._cluster.scheduler
        machine = scheduler.current.machine
        sender = next(node.name for node in self._cluster.servers.values() if node.machine is machine)
        perform = partial(request, _Bucket(self, tier, sender))
        answer = _Answer()
        self.unfinished_requests += 1
        scheduler.spawn(self._cluster.nursery, scheduler.outside, partial(self._serve, machine, perform, answer))
        await answer.is_ready.wait()
        if answer.error is not None:
            raise answer.error
        return answer.result

    async def _serve(self, machine: Machine, perform: Callable[[], Any], answer: _Answer) -> None:
        weaknesses = self.weaknesses
        await self._travel(machine)
        if self._hits(weaknesses.failing_percent):
            answer.fail(StorageError("the store has answered with 500", "passing"))
        elif self._hits(weaknesses.throttled_percent):
            answer.fail(StorageError("the store has answered with 503", "throttled"))
        elif self._hits(weaknesses.unanswered_percent):
            answer.fail(StorageError("the connection was reset", "unreachable"))
            if self._hits(50):
                await pace(self._rng.uniform(0, weaknesses.late_s), why="the request is late")
            perform()
        else:
            answer.result = perform()
            await self._travel(machine)
            answer.is_ready.set()
        self.unfinished_requests -= 1

    async def _travel(self, machine: Machine) -> None:
        await pace(self._rng.uniform(0, LATENCY_S + self.weaknesses.delay_s), why="the latency of the store")
        if machine in self.weaknesses.hung:
            await self.weaknesses.hung[machine].wait()

    def _hits(self, percent: int) -> bool:
        return self._rng.randrange(100) < percent

    def garble(self, data: bytes | None) -> bytes | None:
        """Return what the store answers in place of these bytes."""
        if not data or not self._hits(self.weaknesses.garbled_percent):
            return data
        at = self._rng.randrange(len(data))
        flipped = bytearray(data)
        flipped[at] ^= 1 << self._rng.randrange(8)
        of_another_object = self._rng.choice(list(self.contents.objects.values()))[: len(data)]
        return self._rng.choice((bytes(flipped), bytes(flipped), data[:at], of_another_object, None))

    def note(self, sender: str, verb: str, place: Place) -> float:
        """Count and log a request, and return the time."""
        self.contents.counts[verb] += 1
        self._cluster.log.write("tier", f"{verb} {place} by {sender}")
        return self._recorder.now()


class _Connection(NamedTuple):
    """Stands in for the class `ObjectStore` of a node."""

    store: ObjectStore
    tier: str

    async def run(self, request: Callable[[Storage], Any]) -> Any:
        return await self.store.send(self.tier, request)


class _Bucket:
    """The `Storage` of one tier, for the node `sender`."""

    def __init__(self, store: ObjectStore, tier: str, sender: str) -> None:
        self._store = store
        self._contents = store.contents
        self._tier = tier
        self._sender = sender

    def get(self, name: str) -> bytes | None:
        return self._store.garble(self._contents.objects.get(Place(self._tier, name)))

    def get_range(self, name: str, *, offset: int, size: int) -> bytes | None:
        place = Place(self._tier, name)
        self._store.note(self._sender, "get", place)
        if place not in self._contents.objects:
            return None
        part = self._store.garble(self._contents.objects[place][offset : offset + size])
        if part:
            self._contents.origins[part].add(place)
        return part

    def put(self, name: str, data: bytes) -> None:
        place = Place(self._tier, name)
        self._contents.objects[place] = data
        if name.endswith(_STAMP_SUFFIX):
            return
        if place in self._contents.uploads:
            raise Failure(f"the object {place} was written twice")
        now = self._store.note(self._sender, "put", place)
        self._contents.uploads[place] = Upload(place, data, now, is_late=place in self._contents.deleted)

    def delete(self, name: str) -> None:
        place = Place(self._tier, name)
        now = self._store.note(self._sender, "delete", place)
        self._contents.deleted.add(place)
        if self._contents.objects.pop(place, None) is not None:
            self._contents.uploads[place].deleted_at = now

    def list(self, folder: str) -> dict[str, Listed]:
        found = {}
        for place, data in self._contents.objects.items():
            if place.tier == self._tier and place.name.startswith(f"{folder}/"):
                found[place.name] = Listed(len(data), modified_s=0)
        return found

    def list_folders(self, folder: str) -> set[str]:
        paths = [name.removeprefix(f"{folder}/") for name in self.list(folder)]
        return {path.partition("/")[0] for path in paths if "/" in path}

    def remove_folder(self, folder: str) -> None:
        """A bucket has no empty folders."""
