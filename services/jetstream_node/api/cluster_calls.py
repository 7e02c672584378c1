"""Requests about which nodes have what, and who leads it (reference: jetstream 7.4)."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from services.jetstream_node.accounts import Books, Stream
from services.jetstream_node.api.request import Payload, Request
from services.jetstream_node.assigning import Assigning
from services.jetstream_node.decoding import Struct, read, read_optional
from services.jetstream_node.hosting.hosting_loop import Hosting
from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.meta.list_loop import StreamList
from services.jetstream_node.nodes.heirs import STEP_DOWN, heir
from services.jetstream_node.nodes.nodes_loop import Nodes
from services.jetstream_node.nodes.roster import peer_id
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.streams.config import stream_config
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.engine.streams import META
from services.shared.wire.jetstream_errors import ErrorCode

_PEER: Final = Struct("JSApiStreamRemovePeerRequest", {"peer": "string"})
_SERVER: Final = Struct("JSApiMetaServerRemoveRequest", {"peer": "string", "peer_id": "string"})


class ClusterCalls:
    """Judges them, and has them carried out."""

    __slots__ = ("_assigning", "_books", "_hosting", "_leaders", "_nodes", "_streams", "_turns", "options")

    def __init__(
        self, hosting: Hosting, streams: StreamList, assigning: Assigning, *, books: Books, nodes: Nodes, leaders: Leaders,
        turns: AbstractAsyncContextManager[Any], options: JetStreamOptions,
    ) -> None:  # fmt: skip
        self._hosting = hosting
        self._streams = streams
        self._assigning = assigning
        self._books = books
        self._nodes = nodes
        self._leaders = leaders
        self._turns = turns
        self.options = options

    async def step_down(self, request: Request) -> Payload:
        """Another node is to lead a stream, and with it its consumers."""
        stream = request.stream()
        if len(stream.row.peers) > 1:
            self._hand_over(request, stream.group, stream.row.peers)
        return {"success": True}

    async def step_down_of_consumer(self, request: Request) -> Payload:
        """A consumer is led by who leads its stream."""
        request.consumer()
        return await self.step_down(request)

    async def step_down_of_all(self, request: Request) -> Payload:
        """Another node is to lead all nodes."""
        self._hand_over(request, META, tuple(self._streams.machine.nodes))
        return {"success": True}

    def _hand_over(self, request: Request, group: int, members: tuple[int, ...]) -> None:
        given = read_optional(request.body, STEP_DOWN, strict=self.options.strict)
        present = [hello for hello in self._nodes.present() if hello.number in members]
        self._hosting.hand_over(group, heir(given.get("placement", {}), present, leader=self._leaders.me))

    async def replace_peer(self, request: Request) -> Payload:
        """Another node takes the place of one that has a stream; that one keeps it until the other has everything."""
        if not request.body:
            raise Refusal(ErrorCode.BAD_REQUEST)
        given = read(request.body, _PEER, strict=self.options.strict)
        async with self._turns:
            stream = request.stream()
            number = self._number(given.get("peer", ""))
            if number not in stream.row.peers:
                raise Refusal(ErrorCode.PEER_NOT_MEMBER)
            await self._replace(request, stream, number)
        return {"success": True}

    async def _replace(self, request: Request, stream: Stream, number: int) -> None:
        if not self._assigning.has_majority(stream):
            raise Refusal(ErrorCode.STREAM_OFFLINE)
        peers = self._assigning.replace(stream, number)
        await self._assigning.update(request.account, stream, stream.config, now=request.now, peers=peers)

    def _number(self, peer: str) -> int:
        """The node that a request names or calls by its id; 0 when there is none."""
        nodes = self._streams.machine.nodes.values()
        return next((node.number for node in nodes if peer in (node.name, peer_id(node.name))), 0)

    async def cancel_move(self, request: Request) -> Payload:
        """A stream goes back to what it was before it began to move."""
        async with self._turns:
            stream = request.stream()
            origin = stream.row.origin
            if origin is None:
                raise Refusal(ErrorCode.NO_RECONFIGURATION)
            config = stream_config(origin.config)
            await self._assigning.update(request.account, stream, config, now=request.now, peers=origin.peers)
        return await self._assigning.shown(stream, now=request.now, versions=True)

    async def remove_server(self, request: Request) -> Payload:
        """Takes a node out: its streams go to others as far as there are any."""
        async with self._turns:
            number = self._server(request)
            await self._streams.commit({"remove_node": {"number": number}})
            await self._assigning.evacuate(number, gone=True, now=request.now)
        return {"success": True}

    async def evacuate_server(self, request: Request) -> Payload:
        """Has other nodes take over the streams of one, which stays."""
        async with self._turns:
            await self._assigning.evacuate(self._server(request), gone=False, now=request.now)
        return {"success": True}

    def _server(self, request: Request) -> int:
        if not request.body:
            raise Refusal(ErrorCode.BAD_REQUEST)
        given = read(request.body, _SERVER, strict=self.options.strict)
        number = self._number(given.get("peer_id") or given.get("peer", ""))
        if not number:
            raise Refusal(ErrorCode.SERVER_NOT_MEMBER)
        return number

    async def purge_account(self, request: Request) -> Payload:
        """Removes all streams of an account."""
        async with self._turns:
            for account, stream in list(self._books.by_group.values()):
                if account.name == request.words[0]:
                    await self._assigning.delete(account, stream)
        return {"initiated": True}
