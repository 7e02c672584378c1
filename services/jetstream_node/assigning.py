"""Makes, changes, moves and removes streams, as the node that leads all others does: by entries of their list.

Requests have been judged by then. What follows from an entry, every node does by itself (`hosting`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from services.jetstream_node import advisories
from services.jetstream_node.accounts import Account, Books, Stream
from services.jetstream_node.advisories import Advisory
from services.jetstream_node.colleagues_loop import Colleagues
from services.jetstream_node.configs import Config
from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.meta.list_loop import StreamList
from services.jetstream_node.nodes.nodes_loop import Nodes
from services.jetstream_node.nodes.placement import Candidate, place
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.streams.config import shown_stream
from services.shared.engine.operations import epoch
from services.shared.engine.streams import META
from services.shared.wire.jetstream_errors import ErrorCode

Shown = dict[str, Any]


class Assigning:
    """See the module documentation. `tell` publishes an advisory in an account; `alone`: there is no other node."""

    __slots__ = ("_alone", "_books", "_colleagues", "_leaders", "_nodes", "_streams", "_tell", "_unique_tag")

    def __init__(
        self, streams: StreamList, nodes: Nodes, colleagues: Colleagues, *, books: Books, leaders: Leaders,
        tell: Callable[[int, Advisory], None], alone: bool, unique_tag: str,
    ) -> None:  # fmt: skip
        self._books = books
        self._leaders = leaders
        self._streams = streams
        self._nodes = nodes
        self._colleagues = colleagues
        self._tell = tell
        self._alone = alone
        self._unique_tag = unique_tag

    async def create(self, account: Account, config: Config, *, created: str, filling: int = 0) -> Stream:
        """Makes a stream. It serves as soon as its nodes have agreed on a leader."""
        if (current := epoch(self._leaders.term(META))) > self._streams.machine.epoch:
            await self._streams.commit({"nothing": {"epoch": current}})
        peers = self.place(config)
        about = {
            "account": account.name, "config": shown_stream(config), "created": created, "peers": peers,
            "birth": [self._peer(number) for number in peers], "filling": filling,
        }  # fmt: skip
        if await self._streams.commit({"create": about}) is None:
            raise Refusal(ErrorCode.STREAM_NAME_IN_USE)
        return account.streams[config["name"]]

    async def created(self, account: Account, stream: Stream, *, now: str, versions: bool) -> Shown:
        """What is said of a new stream, once it serves. One that its node cannot open is removed again."""
        try:
            shown = await self.shown(stream, now=now, versions=versions)
        except Refusal as refusal:
            # One that is only late may have taken messages already.
            if refusal.err_code == ErrorCode.STREAM_CREATE_FAILED:
                await self.delete(account, stream)
            raise
        self._tell(account.number, advisories.stream_action(stream.name, "create"))
        return shown

    async def filled(self, account: Account, stream: Stream) -> None:
        """A backup is in a new stream."""
        await self._streams.commit({"filled": {"account": account.name, "name": stream.name}})

    async def update(
        self, account: Account, stream: Stream, config: Config, *, now: str, peers: Sequence[int] | None = None
    ) -> None:
        """Gives a stream another configuration, and where `peers` are named other nodes."""
        about: Shown = {"account": account.name, "config": shown_stream(config)}
        if peers is not None:
            about |= {"peers": list(peers), "begun": now}
        if await self._streams.commit({"update": about}) is None:
            raise Refusal(ErrorCode.STREAM_NOT_FOUND)
        self._tell(account.number, advisories.stream_action(stream.name, "modify"))

    async def delete(self, account: Account, stream: Stream) -> None:
        """Removes a stream with everything that it has."""
        hosts = stream.row.hosts
        await self._streams.commit({"delete": {"account": account.name, "name": stream.name}})
        await self._colleagues.left(stream.group, hosts)

    async def shown(self, stream: Stream, *, now: str, versions: bool) -> Shown:
        """What answers have of a stream, from whoever leads it."""
        return await self._colleagues.of_leader(stream.group, {"describe": {"now": now, "versions": versions}})

    # Where streams go.

    def place(self, config: Config, *, kept: Sequence[int] = (), without: int = 0) -> tuple[int, ...]:
        """The nodes for a stream; those in `kept` stay where they can, and `without` gets none. Raises Refusal."""
        if self._alone:
            return (self._nodes.roster.own.number,)
        candidates = [self._candidate(number) for number in self._streams.machine.nodes if number != without]
        return place(config, candidates, unique_tag=self._unique_tag, kept=kept)

    def replace(self, stream: Stream, number: int) -> tuple[int, ...]:
        """The nodes of a stream when another one takes the place of this one. Raises Refusal."""
        try:
            return self.place(stream.config, kept=stream.row.peers, without=number)
        except Refusal:
            raise Refusal(ErrorCode.PEER_REMAP_FAILED) from None

    async def evacuate(self, number: int, *, gone: bool, now: str) -> None:
        """Has other nodes take over the streams of one, which may be `gone` for good. What cannot move stays with it."""
        for account, stream in list(self._books.by_group.values()):
            has_survivor = gone and any(host not in self._streams.machine.removed for host in stream.row.hosts)
            if number not in stream.row.peers or not (has_survivor or self.has_majority(stream)):
                continue
            try:
                peers = self.replace(stream, number)
            except Refusal:
                # Fewer replicas are better than some that never come back.
                peers = tuple(peer for peer in stream.row.peers if peer != number) if gone else ()
            if peers:
                await self.update(account, stream, stream.config, now=now, peers=peers)

    def lacks_replicas(self) -> bool:
        """Whether a node was removed from some stream without a replacement."""
        return any(len(stream.row.peers) < stream.config["num_replicas"] for _, stream in self._books.by_group.values())

    async def add_missing_replicas(self, *, now: str) -> None:
        """Gives each stream as many of its missing replicas as can be placed."""
        for account, stream in list(self._books.by_group.values()):
            kept = stream.row.peers
            for count in range(stream.config["num_replicas"], len(kept), -1):
                try:
                    peers = self.place({**stream.config, "num_replicas": count}, kept=kept)
                except Refusal:
                    continue
                if set(peers) > set(kept):
                    await self.update(account, stream, stream.config, now=now, peers=peers)
                    break

    async def abandon_backups(self, start: int) -> None:
        """Removes streams that another start of a process was filling with a backup: it has lost the lead, or ended."""
        for account, stream in list(self._books.by_group.values()):
            if stream.row.filling not in (0, start):
                await self.delete(account, stream)

    def has_majority(self, stream: Stream) -> bool:
        """Whether enough of a stream's nodes are there to agree on something."""
        peers = stream.row.peers
        return sum(self._nodes.is_there(number) for number in peers) > len(peers) // 2

    def _candidate(self, number: int) -> Candidate:
        node = self._streams.machine.nodes[number]
        configs = [row.config for row in self._streams.machine.rows.values() if number in row.peers]
        taken = {"memory": 0, "file": 0}
        for config in configs:
            taken[config["storage"]] += max(config["max_bytes"], 0)
        return Candidate(
            number=number,
            name=node.name,
            cluster=self._nodes.roster.own.cluster,
            tags=node.tags,
            is_there=self._nodes.is_there(number),
            streams=len(configs),
            memory_bytes=node.memory_bytes - taken["memory"],
            file_bytes=node.file_bytes - taken["file"],
        )

    def _peer(self, number: int) -> tuple[int, int]:
        """What a node is called in a group that is made now: as it says itself, or as it was known last."""
        present = next((hello.peer for hello in self._nodes.present() if hello.number == number), None)
        return present or (number, self._streams.machine.nodes[number].life)
