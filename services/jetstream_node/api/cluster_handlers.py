"""API handlers for leader stepdown, peer replacement and server removal."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from services.jetstream_node.api.assignments import StreamAssigner
from services.jetstream_node.api.request import Payload, Request
from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.cluster.roster import peer_id
from services.jetstream_node.cluster.stepdown import STEP_DOWN, choose_transferee
from services.jetstream_node.replicas.reconciler import Reconciler
from services.jetstream_node.schema.decoding import Struct, decode, decode_optional
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.meta_store import MetaStore
from services.jetstream_node.streams.config import build_stream_config
from services.jetstream_node.streams.registry import Registry, Stream
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.engine.streams import META
from services.shared.wire.jetstream_errors import ErrorCode

_PEER: Final = Struct("JSApiStreamRemovePeerRequest", {"peer": "string"})
_SERVER: Final = Struct("JSApiMetaServerRemoveRequest", {"peer": "string", "peer_id": "string"})


class ClusterHandlers:
    """Validates and executes cluster administration requests."""

    __slots__ = ("_assigner", "_leaders", "_meta", "_meta_lock", "_nodes", "_reconciler", "_registry", "options")

    def __init__(
        self,
        reconciler: Reconciler,
        meta: MetaStore,
        assigner: StreamAssigner,
        *,
        registry: Registry,
        nodes: Membership,
        leaders: LeaderTracker,
        meta_lock: AbstractAsyncContextManager[Any],
        options: JetStreamOptions,
    ) -> None:
        self._reconciler = reconciler
        self._meta = meta
        self._assigner = assigner
        self._registry = registry
        self._nodes = nodes
        self._leaders = leaders
        self._meta_lock = meta_lock
        self.options = options

    async def step_down(self, request: Request) -> Payload:
        """Transfer leadership of a stream and its consumers to another node."""
        stream = request.stream()
        if len(stream.assignment.peers) > 1:
            self._transfer_leadership(request, stream.group, stream.assignment.peers)
        return {"success": True}

    async def step_down_consumer(self, request: Request) -> Payload:
        """Step down as leader of the stream, because consumers share their stream's Raft group."""
        request.consumer()
        return await self.step_down(request)

    async def step_down_meta(self, request: Request) -> Payload:
        """Transfer leadership of the meta group to another node."""
        self._transfer_leadership(request, META, tuple(self._meta.machine.nodes))
        return {"success": True}

    def _transfer_leadership(self, request: Request, group: int, members: tuple[int, ...]) -> None:
        params = decode_optional(request.body, STEP_DOWN, strict=self.options.strict)
        online = [announcement for announcement in self._nodes.online_nodes() if announcement.number in members]
        self._reconciler.transfer_leadership(
            group, choose_transferee(params.get("placement", {}), online, leader=self._leaders.local_id)
        )

    async def replace_peer(self, request: Request) -> Payload:
        """Replace one of a stream's peers. The old peer keeps its replica until the new one has caught up."""
        if not request.body:
            raise ApiError(ErrorCode.BAD_REQUEST)
        params = decode(request.body, _PEER, strict=self.options.strict)
        async with self._meta_lock:
            stream = request.stream()
            node_id = self._find_node_id(params.get("peer", ""))
            if node_id not in stream.assignment.peers:
                raise ApiError(ErrorCode.PEER_NOT_MEMBER)
            await self._replace(request, stream, node_id)
        return {"success": True}

    async def _replace(self, request: Request, stream: Stream, node_id: int) -> None:
        if not self._assigner.has_quorum(stream):
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        peers = self._assigner.replace_peer(stream, node_id)
        await self._assigner.update(request.account, stream, stream.config, now=request.now, peers=peers)

    def _find_node_id(self, peer: str) -> int:
        """Return the ID of the node with this server name or peer ID, or 0 if there is none."""
        nodes = self._meta.machine.nodes.values()
        return next((node.number for node in nodes if peer in (node.name, peer_id(node.name))), 0)

    async def cancel_move(self, request: Request) -> Payload:
        """Restore the peers and configuration that a stream had before its current move."""
        async with self._meta_lock:
            stream = request.stream()
            origin = stream.assignment.origin
            if origin is None:
                raise ApiError(ErrorCode.NO_RECONFIGURATION)
            config = build_stream_config(origin.config)
            await self._assigner.update(request.account, stream, config, now=request.now, peers=origin.peers)
        return await self._assigner.fetch_info(stream, now=request.now, versions=True)

    async def remove_server(self, request: Request) -> Payload:
        """Remove a node from the meta group and reassign its streams where possible."""
        async with self._meta_lock:
            node_id = self._parse_server(request)
            await self._meta.commit({"remove_node": {"number": node_id}})
            await self._assigner.evacuate(node_id, removed=True, now=request.now)
        return {"success": True}

    async def evacuate_server(self, request: Request) -> Payload:
        """Move a node's streams to other nodes, leaving it in the meta group."""
        async with self._meta_lock:
            await self._assigner.evacuate(self._parse_server(request), removed=False, now=request.now)
        return {"success": True}

    def _parse_server(self, request: Request) -> int:
        if not request.body:
            raise ApiError(ErrorCode.BAD_REQUEST)
        params = decode(request.body, _SERVER, strict=self.options.strict)
        node_id = self._find_node_id(params.get("peer_id") or params.get("peer", ""))
        if not node_id:
            raise ApiError(ErrorCode.SERVER_NOT_MEMBER)
        return node_id

    async def purge_account(self, request: Request) -> Payload:
        """Delete all streams of an account."""
        async with self._meta_lock:
            for account, stream in list(self._registry.by_group.values()):
                if account.name == request.args[0]:
                    await self._assigner.delete(account, stream)
        return {"initiated": True}
