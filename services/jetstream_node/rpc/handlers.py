"""RPC handlers that run on the leader of a Raft group.

A call is a JSON object with one field:

    {"describe": {"now", "versions"}}   stream info
    {"usage": {}}                       stored bytes and consumer count
    {"term": {}}                        the group's Raft term
    {"consumers": {}}                   consumer configurations by name
    {"order": {..}}                     a stream command (`StreamStore.execute`)
    {"restore": {}}                     store the backup messages that follow the JSON
    {"commit": {..}}                    commit a meta entry
"""

from __future__ import annotations

from typing import Any, Final

from services.jetstream_node.backup.loader import load_batch
from services.jetstream_node.replicas.stream_info import InfoBuilder
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.meta_store import MetaStore
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.streams.registry import Registry
from services.shared.wire.jetstream_errors import ErrorCode

RpcCall = dict[str, Any]

MUTATIONS: Final = frozenset({"order", "restore", "commit"})
"""Calls that must not be retried."""
ALLOWED_BEFORE_SERVING: Final = frozenset({"order", "restore"})
"""Calls accepted as soon as the stream has a leader. A restore uses them before the stream serves clients."""


class RpcHandlers:
    """Executes calls from this node and its peers."""

    __slots__ = ("_info_builder", "_meta", "_registry", "_store")

    def __init__(self, registry: Registry, store: StreamStore, meta: MetaStore, info_builder: InfoBuilder) -> None:
        self._registry = registry
        self._store = store
        self._meta = meta
        self._info_builder = info_builder

    async def execute(self, group: int, call: RpcCall, data: bytes = b"") -> dict[str, Any]:
        """Execute a call for a group that this node leads. Raise ApiError on failure."""
        match call:
            case {"commit": entry}:
                await self._meta.commit(entry)
                return {"index": self._meta.machine.applied}
            case {"order": command}:
                return await self._store.execute(group, command)
            case {"term": _}:
                return {"term": (await self._store.raft_status(group))["term"]}
        registered = self._registry.by_group.get(group)
        if registered is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        stream = registered[1]
        match call:
            case {"describe": {"now": now, "versions": versions}}:
                return await self._info_builder.stream_info(stream, now=now, versions=versions)
            case {"restore": _}:
                return (await load_batch(self._store, stream, data))._asdict()
            case {"usage": _}:
                state = (await self._store.query(group, {"info": {}}))["state"]
                return {"bytes": state["bytes"], "consumers": len(stream.consumers)}
            case {"consumers": _}:
                return {"configs": {name: consumer.config for name, consumer in stream.consumers.items()}}
        raise ApiError(ErrorCode.BAD_REQUEST, f"unknown RPC: {call!r}")
