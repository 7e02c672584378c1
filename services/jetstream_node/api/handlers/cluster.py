"""API handlers for leader stepdown, peer replacement, moves and server removal."""

from __future__ import annotations

from typing import TypeVar

from msgspec.structs import replace

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.api.handlers.responses import Initiated, Success
from natsfleet.jetstream_node.api.meta_leader.account_purge import AccountPurger
from natsfleet.jetstream_node.api.meta_leader.assignments import StreamAssigner
from natsfleet.jetstream_node.api.meta_leader.moves import StreamMover
from natsfleet.jetstream_node.api.meta_leader.node_removal import NodeRemover
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.roster import peer_id
from natsfleet.jetstream_node.cluster.stepdown import choose_transferee
from natsfleet.jetstream_node.replicas.transfers import LeaderTransfers
from natsfleet.jetstream_node.schema.config import Placement
from natsfleet.jetstream_node.schema.decoding import decode, decode_optional
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.schema.info import StreamInfo
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.engine.operations import META
from natsfleet.shared.wire.jetstream_errors import ErrorCode

T = TypeVar("T", bodies.RemovePeer, bodies.RemoveServer)


class ClusterHandlers:
    """Validates and executes cluster administration requests."""

    def __init__(
        self,
        transfers: LeaderTransfers,
        meta: MetaStore,
        assigner: StreamAssigner,
        mover: StreamMover,
        registry: Registry,
        nodes: Membership,
        settings: NodeSettings,
        remover: NodeRemover,
        purger: AccountPurger,
    ) -> None:
        self._remover = remover
        self._purger = purger
        self._transfers = transfers
        self._meta = meta
        self._assigner = assigner
        self._mover = mover
        self._registry = registry
        self._nodes = nodes
        self._settings = settings

    async def step_down(self, request: Request) -> Success:
        """Transfer leadership of a stream and its consumers to another node."""
        stream = request.stream()
        if len(stream.assignment.peers) > 1:
            await self._transfer_leadership(request, stream.group, stream.assignment.peers)
        return Success()

    async def step_down_consumer(self, request: Request) -> Success:
        """Step down as leader of the stream, because consumers share their stream's Raft group.

        This node may be the preferred one: the step-down of another consumer of the stream has then moved this one too.
        """
        request.consumer()
        if self._parse_placement(request).preferred == self._nodes.local.name:
            return Success()
        return await self.step_down(request)

    async def step_down_meta(self, request: Request) -> Success:
        """Transfer leadership of the meta group to another node."""
        await self._transfer_leadership(request, META, tuple(self._meta.machine.nodes))
        return Success()

    async def _transfer_leadership(self, request: Request, group: int, members: tuple[int, ...]) -> None:
        placement = self._parse_placement(request)
        online = [announcement for announcement in self._nodes.online_nodes() if announcement.node_id in members]
        await self._transfers.step_down(group, choose_transferee(placement, online, leader=self._nodes.local.node_id))

    def _parse_placement(self, request: Request) -> Placement:
        return decode_optional(request.body, bodies.StepDown, strict=self._settings.options.strict).placement

    async def evacuate_peer(self, request: Request) -> Success:
        """Replace one of a stream's peers. The old peer keeps its replica until the new one has caught up."""
        await self._mover.measure()
        async with self._assigner.lock.hold():
            params = self._decode_required(request, bodies.RemovePeer)
            node_id, stream = self._find_host(request, params), request.stream()
            await self._mover.evacuate_peer(request.account, stream, node_id, now=request.now)
        await self._mover.wait_until_reported(stream)
        return Success()

    async def remove_peer(self, request: Request) -> Success:
        """Like `evacuate_peer`, but a stream without a quorum resumes without the peer if that is down."""
        await self._mover.measure()
        async with self._assigner.lock.hold():
            params = self._decode_required(request, bodies.RemovePeer)
            node_id, stream = self._find_host(request, params), request.stream()
            await self._mover.remove_peer(request.account, stream, node_id, now=request.now, force=params.force)
        await self._mover.wait_until_reported(stream)
        return Success()

    def _decode_required(self, request: Request, kind: type[T]) -> T:
        if not request.body:
            raise ApiError(ErrorCode.BAD_REQUEST)
        return decode(request.body, kind, strict=self._settings.options.strict)

    def _find_host(self, request: Request, params: bodies.RemovePeer) -> int:
        if (node_id := self._find_node_id(params.peer)) not in request.stream().assignment.hosts:
            raise ApiError(ErrorCode.PEER_NOT_MEMBER)
        return node_id

    def _find_node_id(self, peer: str) -> int:
        """Return the ID of the node with this server name or peer ID, or 0 if there is none."""
        nodes = self._meta.machine.nodes.values()
        return next((node.node_id for node in nodes if peer in (node.name, peer_id(node.name))), 0)

    async def cancel_move(self, request: Request) -> StreamInfo:
        """Restore the placement that a stream had before its current move."""
        async with self._assigner.lock.hold():
            stream = request.stream()
            await self._mover.cancel(request.account, stream, now=request.now)
        return await self._assigner.fetch_changed_info(stream, now=request.now)

    async def move_account_stream(self, request: Request) -> StreamInfo:
        """Move any account's stream off a server, or off its first peer if the request names none."""
        params = decode_optional(request.body, bodies.MoveStream, strict=self._settings.options.strict)
        await self._mover.measure()
        async with self._assigner.lock.hold():
            request = self._in_named_account(request)
            stream = request.stream()
            node_id = self._find_source(params) if params.server else stream.assignment.peers[0]
            if node_id not in stream.assignment.peers:
                raise ApiError(ErrorCode.PEER_NOT_MEMBER)
            await self._mover.move_off(request.account, stream, node_id, params.tags, now=request.now)
        return await self._assigner.fetch_changed_info(stream, now=request.now)

    def _find_source(self, params: bodies.MoveStream) -> int:
        node_id = self._find_node_id(params.server)
        is_in_cluster = params.cluster in ("", self._nodes.cluster_of(node_id))
        if not node_id or not is_in_cluster or params.domain not in ("", self._settings.domain):
            raise ApiError(ErrorCode.SERVER_NOT_MEMBER)
        return node_id

    async def cancel_account_move(self, request: Request) -> StreamInfo:
        """Cancel the move of any account's stream."""
        return await self.cancel_move(self._in_named_account(request))

    def _in_named_account(self, request: Request) -> Request:
        """Convert a request whose subject names an account and a stream into that account's own request."""
        account = self._registry.find_account(request.args[0])
        if account is None:
            raise ApiError(ErrorCode.ACCOUNT_NOT_FOUND)
        return replace(request, account=account, args=request.args[1:])

    async def replace_consumer_peer(self, request: Request) -> Success:
        """Reject a valid request for lack of a replacement: every peer of a stream holds its consumers."""
        params = self._decode_required(request, bodies.RemovePeer)
        if not params.peer:
            raise ApiError(ErrorCode.BAD_REQUEST)
        stream, _ = request.consumer()
        if self._find_node_id(params.peer) not in stream.assignment.peers:
            raise ApiError(ErrorCode.PEER_NOT_MEMBER)
        raise ApiError(ErrorCode.PEER_REMAP_FAILED)

    async def remove_server(self, request: Request) -> Success:
        """Remove a node from the meta group and reassign its streams where possible."""
        params = self._decode_required(request, bodies.RemoveServer)
        if not params.force:
            await self._remover.check_immediate_removal(self._find_server(params))
        async with self._assigner.lock.hold():
            node_id = self._find_server(params)
            await self._remover.commit_removal(node_id)
        await self._mover.replace_removed(node_id, now=request.now)
        return Success()

    async def evacuate_server(self, request: Request) -> Success:
        """Move a node's streams to other nodes, leaving it in the meta group."""
        params = self._decode_required(request, bodies.RemoveServer)
        await self._mover.evacuate(self._find_server(params), now=request.now)
        return Success()

    def _find_server(self, params: bodies.RemoveServer) -> int:
        node_id = self._find_node_id(params.peer_id or params.peer)
        if not node_id:
            raise ApiError(ErrorCode.SERVER_NOT_MEMBER)
        return node_id

    async def purge_account(self, request: Request) -> Initiated:
        """Delete all streams of an account."""
        await self._purger.purge(request.args[0])
        return Initiated()
