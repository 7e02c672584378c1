"""Compares the object store with the streams. Each `find` method returns what is still wrong, or an empty string."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.engine.operations import ListObjects, TierStatuses
from natsfleet.shared.engine.queries import TierView
from tests.faults.history.clients import Recorder
from tests.faults.history.records import DeleteMessage, DeleteStream, Request, Stream
from tests.simulator import objects
from tests.simulator.cluster import ACCOUNT, Cluster
from tests.simulator.nodes import Node
from tests.simulator.object_store import ObjectStore, Place, Upload
from tests.simulator.streams import Setting
from tests.simulator.waivers import Waivers

SUMMARY = "objects: "
"""This begins the line of the log that counts the requests."""
KEPT_BYTES_MAX = 1000
"""A stream with `keep-local-size` must have begun to upload before it has this much."""


class _UnsettledError(Exception):
    """The text says what is still wrong."""


class TierChecks:
    def __init__(self, cluster: Cluster, store: ObjectStore, recorder: Recorder, waivers: Waivers) -> None:
        self._cluster = cluster
        self._store = store
        self._history = recorder.history
        self._waivers = waivers
        self._first_groups: dict[Stream, int] = {}
        self.wants_silence = False
        """The clients must not publish now."""
        waivers.on_resumed = self._undelete_objects

    @contextmanager
    def silence(self) -> Iterator[None]:
        """A stream has to finish its work in the tier without being woken by further messages."""
        self.wants_silence = True
        yield
        self.wants_silence = False

    def note_groups(self) -> None:
        """Call once all streams have been created, and before any is deleted."""
        assignments = next(iter(self._cluster.servers.values())).jetstream.meta.machine.assignments
        for stream in self._cluster.streams.values():
            self._first_groups[stream] = assignments[ACCOUNT, stream.name].group

    def _undelete_objects(self, stream: Stream) -> None:
        """A stream that resumes without its last entries may need objects that those have deleted.

        The operator takes them from the bucket's earlier versions. The stream must then delete the others again.
        """
        contents = self._store.contents
        for upload in contents.uploads.values():
            is_of_stream = objects.parse_name(upload.place.name).group in self._list_groups(stream)
            if is_of_stream and upload.place not in contents.objects:
                contents.objects[upload.place] = upload.data
                self._cluster.log.write("operator", f"undelete {upload.place}")

    def _list_groups(self, stream: Stream) -> set[int]:
        """Nodes that are behind can know the stream under an earlier group."""
        machines = [node.jetstream.meta.machine for node in self._cluster.servers.values()]
        key = (ACCOUNT, stream.name)
        return {machine.assignments[key].group for machine in machines if key in machine.assignments}

    def summarize(self) -> str:
        counts = self._store.contents.counts
        return f"{SUMMARY}{counts['put']} put, {counts['get']} fetched, {counts['delete']} deleted"

    # Once the faults have ended

    async def find_problem(self) -> str:
        """The store must have exactly the objects that the streams need, and the replicas must have freed their messages."""
        needed = set[Place]()
        try:
            for node in self._cluster.servers.values():
                needed |= await self._list_needed(node)
        except (_UnsettledError, ApiError) as error:
            return str(error)
        present = self._store.contents.list_present()
        if self._store.unfinished_requests:
            return "a request to the store has not ended"
        if missing := needed - present:
            return f"these objects are missing: {_format(missing)}"
        if left := present - needed:
            return f"these objects are left behind: {_format(left)}"
        return self._find_cached_leftover(present)

    async def _list_needed(self, node: Node) -> set[Place]:
        """Return the objects of the streams that a node leads."""
        needed = set[Place]()
        for group, view in (await node.jetstream.store.operate(TierStatuses())).items():
            assignment = node.jetstream.meta.machine.by_group.get(group)
            if assignment is None:
                raise _UnsettledError(f"{node.name} has a replica of the deleted group {group}")
            name = assignment.config.name
            if problem := self._find_replica_problem(view):
                raise _UnsettledError(f"{name} on {node.name} {problem}: {view}")
            if view.is_leader:
                needed |= await self._list_objects(node, group, name)
        return needed

    def _find_replica_problem(self, view: TierView) -> str:
        if not view.tier:
            return "has not left its tier"
        if view.foreign_objects or view.undeleted_objects:
            return "has objects to move or to delete"
        if view.lag_bytes:
            return "has messages to upload"
        if Setting.KEEP_LOCAL_SIZE in self._cluster.settings:
            # The block that has the newest messages is not freed.
            return "has uploaded nothing" if view.local_bytes > KEPT_BYTES_MAX and not view.uploaded_seq else ""
        if view.local_bytes:
            return "has not freed all its messages"
        return ""

    async def _list_objects(self, leader: Node, group: int, name: str) -> set[Place]:
        info = await self._cluster.request(leader.name, f"$JS.API.STREAM.INFO.{name}", {"deleted_details": True})
        if "error" in info:
            raise _UnsettledError(f"{name} has no info: {info['error']}")
        state = info["state"]
        seqs = set(range(state["first_seq"], state["last_seq"] + 1)) - set(state.get("deleted") or ())
        places = set[Place]()
        for stored in await leader.jetstream.store.operate(ListObjects(group)):
            if seqs.isdisjoint(range(stored.first_seq, stored.last_seq + 1)):
                raise _UnsettledError(f"{name} keeps the object {stored.name}, which has none of its messages")
            places.add(Place(stored.tier, stored.name))
        return places

    def _find_cached_leftover(self, present: set[Place]) -> str:
        """A deleted object may have had a securely deleted message. The files of an encrypted cache cannot be recognized."""
        for node in self._cluster.servers.values():
            for path in sorted(node.directory.glob("jetstream/tiers/cache/*")):
                origins = self._store.contents.find_origins(path.read_bytes())
                if origins and origins.isdisjoint(present):
                    return f"the cache of {node.name} has a part of the deleted object {_format(origins)}"
        return ""

    # Secure deletes

    def list_failures(self) -> Iterator[str]:
        """An upload that arrives after its deletion can outlast a secure delete, until `find_problem` holds."""
        for request in self._list_secure_deletes():
            seq = request.operation.seq
            for upload in self._store.contents.uploads.values():
                if upload.is_late or upload.deleted_at <= request.succeeded_at:
                    continue
                if self._has_message(upload, request):
                    yield (
                        f"{request.stream.name}: the secure delete of sequence {seq} has succeeded at "
                        f"{request.succeeded_at:.3f}, but the object {upload.place} has the message after that"
                    )

    def _list_secure_deletes(self) -> Iterator[Request]:
        """Leave out those whose sequence may have belonged to several messages."""
        deletions = [each for each in self._history.requests if isinstance(each.operation, DeleteStream)]
        for request in self._history.requests:
            is_secure = isinstance(request.operation, DeleteMessage) and request.operation.seq % 2 == 1
            if not is_secure or not request.has_succeeded or request.stream in self._waivers.waived_streams:
                continue
            if not any(each.stream == request.stream and each.sent_at < request.succeeded_at for each in deletions):
                yield request

    def _has_message(self, upload: Upload, deletion: Request) -> bool:
        name = objects.parse_name(upload.place.name)
        seq = deletion.operation.seq
        if name.group != self._first_groups.get(deletion.stream) or seq not in name.seqs:
            return False
        if objects.is_encrypted(upload.data):
            # An object has all messages of its range that the stream had after the upload.
            return upload.stored_at < deletion.sent_at
        return seq in objects.list_seqs(upload.data)


def _format(places: set[Place]) -> str:
    return ", ".join(sorted(map(str, places)))
