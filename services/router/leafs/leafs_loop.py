"""Accepts leaf nodes and keeps the connections to hubs. All decisions are the desk's and the machines'."""

from __future__ import annotations

import socket

import trio
from msgspec import Struct
from msgspec.structs import replace

from services.router.accept_loop import accept_loop
from services.router.leafs.arrivals_loop import Arrivals, LeafEntrance
from services.router.leafs.dialled_leaf import LeafFailed
from services.router.leafs.leaf_desk import LeafDesk
from services.router.leafs.leaf_lines import HubInfo, OwnServer, connect_line, parse_hub_info, update
from services.router.leafs.leaf_proof import Secret, prove
from services.router.leafs.leaf_roster import LeafPeer, LeafRoster, leaf_note_text, session_facts
from services.router.leafs.leaf_rules import LeafRules
from services.router.leafs.remote_loop import Reached, RemoteLoop
from services.router.parties import leaf_of, stranger_of
from services.shared.config.leaf_urls import LeafUrl
from services.shared.config.options.leafnodes import RemoteOptions
from services.shared.engine.forwarding import Forwarding
from services.shared.member.accounts import GLOBAL_ACCOUNT
from services.shared.member.events import Who
from services.shared.member.routes.retrying import Reporting
from services.shared.member.routes.route_info import MalformedLineError
from services.shared.runtime.layered_stream import LayeredStream
from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason


class RemoteRules(Struct, frozen=True, kw_only=True):
    """What connections to hubs keep to."""

    reconnect_ns: int
    reporting: Reporting
    remotes: tuple[RemoteOptions, ...]


class LeafTerms(Struct, frozen=True, kw_only=True):
    """All that the options say of leaf node connections; a reload brings others. `server` knows this server only."""

    rules: LeafRules
    server: OwnServer
    entrance: LeafEntrance
    remotes: RemoteRules


class LeafLoops:
    """All leaf node connections of this server, as the rest of the router sees them."""

    def __init__(self, terms: LeafTerms, *, engine: Forwarding, desk: LeafDesk, log: Logger) -> None:
        self.desk = desk
        self.arrivals = Arrivals(entrance=terms.entrance, desk=desk, engine=engine, log=log)
        self._engine = engine
        self._remotes = terms.remotes
        self._log = log
        self._own_urls = desk.server.urls
        self._accepting = trio.CancelScope()
        self._gone: dict[int, trio.Event] = {}
        self._dialled: dict[int, RemoteLoop] = {}
        self._dialling: trio.Nursery | None = None
        self._loops: dict[tuple[object, ...], RemoteLoop] = {}
        self._last_words: dict[int, str] = {}
        self._missing: frozenset[str] = frozenset()

    @property
    def roster(self) -> LeafRoster:
        """Who is there."""
        return self.desk.roster

    @property
    def dials(self) -> bool:
        """Whether there are hubs to dial."""
        return bool(self._remotes.remotes)

    async def accept(self, door: socket.socket) -> None:
        """Accepts from `door` until the server retires."""
        with door, self._accepting:
            async with trio.open_nursery() as nursery:

                def accepted(connection: socket.socket, ip: str, port: int) -> None:
                    nursery.start_soon(self.arrivals.bring_up, connection, ip, port)

                await accept_loop(door, accepted, self._log)

    async def dial(self) -> None:
        """Keeps the connections to all hubs, for ever; a reload may bring some."""
        async with trio.open_nursery() as self._dialling:
            self._follow_remotes()
            await trio.sleep_forever()

    def _follow_remotes(self) -> None:
        """Leaves hubs that are not wanted any more, and dials those that are new."""
        remotes = [remote for remote in self._remotes.remotes if not remote.disabled and self._has_account(remote)]
        wanted = {remote.identity: remote for remote in remotes}
        reconnect_s = self._remotes.reconnect_ns / 1e9
        leaving: list[trio.Event] = []
        for identity, loop in tuple(self._loops.items()):
            remote = wanted.get(identity)
            if remote is not None and loop.can_follow(remote):
                loop.follow(remote, reconnect_s=reconnect_s)
                continue
            del self._loops[identity]
            loop.stop()
            for cid in [cid for cid, known in self._dialled.items() if known is loop]:
                leaving.append(self._gone[cid])
                self._engine.close(cid, CloseReason.CLIENT_CLOSED)
        for identity, remote in wanted.items():
            if identity not in self._loops and self._dialling is not None:
                loop = RemoteLoop(remote, hubs=self, reconnect_s=reconnect_s, is_due=self._is_due, log=self._log)
                self._loops[identity] = loop
                self._dialling.start_soon(self._keep, loop, tuple(leaving))

    def _has_account(self, remote: RemoteOptions) -> bool:
        """Whether its account is there. One that a resolver keeps may come later, and then this is asked again."""
        known = (remote.account or GLOBAL_ACCOUNT) in self.desk.directory.accounts
        if not known and remote.account not in self._missing:
            name = remote.account
            self._log.error(f"Unable to lookup account {name} for solicited leafnode connection: account missing")
        self._missing = self._missing - {remote.account} if known else self._missing | {remote.account}
        return known

    async def _keep(self, loop: RemoteLoop, leaving: tuple[trio.Event, ...]) -> None:
        """A second connection to a cluster would look like a circle, so those that are left end first."""
        for gone in leaving:
            await gone.wait()
        await loop.keep()

    def retire(self) -> None:
        """Accepts nobody any more."""
        self._accepting.cancel()

    def follow(self, terms: LeafTerms) -> None:
        """Other terms are in force; who is in an account that is gone has to leave."""
        self.desk.server = replace(terms.server, urls=self.desk.server.urls)
        self.desk.follow(terms.rules)
        self.arrivals.entrance = terms.entrance
        for peer in self.roster:
            if peer.account not in terms.rules.directory.accounts:
                self._engine.close(peer.cid, CloseReason.MISSING_ACCOUNT)
        self._remotes = terms.remotes
        self._follow_remotes()

    def rename(self) -> None:
        """This server's cluster has another name: hubs have to hear it."""
        for cid in self._dialled:
            self._engine.close(cid, CloseReason.CLUSTER_NAME_CONFLICT)

    def learn(self, urls: tuple[str, ...]) -> None:
        """Other servers of the cluster listen for leaf nodes, too: those who are here hear of it."""
        desk = self.desk
        server = replace(desk.server, urls=tuple(dict.fromkeys((*self._own_urls, *urls))))
        if server == desk.server:
            return
        desk.server = server
        for peer in self.roster:
            if not peer.solicited:
                self._engine.tell_peer(peer.cid, update(server, cluster=desk.cluster(), client_id=peer.cid))

    def _is_due(self, attempt: int, connected: bool) -> bool:
        return self._remotes.reporting.is_due(attempt, connected_before=connected)

    async def bring_up_websocket(self, stream: LayeredStream, ip: str, port: int, *, packs: bool) -> None:
        """A leaf node came over WebSocket; `packs` says whether that compresses by itself."""
        await self.arrivals.bring_up_websocket(stream, ip, port, packs=packs)

    # What the dialling tasks need.

    def introduction(
        self, remote: RemoteOptions, url: LeafUrl, hub: HubInfo, *, secret: Secret | None, compression: str
    ) -> bytes:
        """Our CONNECT; raises ValueError."""
        return connect_line(
            self.desk.server,
            cluster=self.own_cluster(),
            headers=self.desk.directory.headers_supported,
            is_hub=remote.hub,
            deny_publish=remote.deny_imports,
            isolate=remote.request_isolation,
            remote_account=remote.account or GLOBAL_ACCOUNT,
            compress_mode=compression,
            proof=prove(url, secret, nonce=hub.nonce),
            extends_jetstream=self.desk.extends(remote, hub),
        )

    def own_cluster(self) -> str:
        """What this server calls its cluster."""
        return self.desk.cluster()

    def next_cid(self) -> int:
        """A number for a connection."""
        return self._engine.next_cid()

    def join(self, loop: RemoteLoop, cid: int, reached: Reached, *, now_ns: int) -> trio.Event | LeafFailed:
        """Takes the connection to a hub over, unless it is not wanted; the event is set when it has ended."""
        remote, info = loop.remote, reached.joined.info
        peer = LeafPeer(
            cid=cid,
            ip=reached.ip,
            port=reached.port,
            name=info.server_name,
            server_id=info.server_id,
            cluster=info.cluster,
            account=remote.account or GLOBAL_ACCOUNT,
            remote_account=info.remote_account,
            spoke=not remote.hub,
            solicited=True,
            isolated=remote.isolate,
            started_ns=now_ns,
            websocket=reached.websocket,
            tls=session_facts(reached.stream.tls),
            compression=reached.joined.compression,
        )
        failed = self.desk.refuse_dialled(peer)
        if failed is not None:
            return failed
        self._log.info(f"{peer.log_prefix} - Leafnode connection created for account: {peer.account} ")
        gone = self._gone[cid] = trio.Event()
        self._dialled[cid] = loop
        handover = self.desk.dialled(peer, remote, info)
        fd, layers = reached.stream.give_away(reached.joined.rest)
        self._engine.adopt(
            fd, handover, received=layers.received, tls=layers.tls, framing=layers.framing, s2=layers.s2
        )  # fmt: skip
        self.desk.on_admitted(peer)
        return gone

    def parted(self, cid: int) -> str:
        """What the other side said at last, or we."""
        return self._last_words.pop(cid, "")

    # What the engine reports.

    def connect(self, cid: int, text: bytes) -> bool:
        """CONNECT came; false when the connection is no leaf node's."""
        return self.desk.connect(cid, text)

    def heard(self, cid: int, text: bytes) -> bool:
        """INFO came; false when the connection is no leaf node's."""
        if self.roster.find(cid) is None:
            return False
        loop = self._dialled.get(cid)
        try:
            if loop is not None:
                info = parse_hub_info(text)
                loop.learn(info)
                if info.shares_jetstream and self.desk.rules.extends_hub and info.domain == self.desk.server.domain:
                    self.desk.shared_domain.hub_offered(cid)
        except MalformedLineError as error:
            self._log.error(f"{self.prefix(cid)} - Error processing leafnode INFO: {error}")
            self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)
            return True
        self._engine.proceed(cid)
        return True

    def complained(self, cid: int, text: bytes) -> None:
        """The other side sent -ERR."""
        peer = self.roster.find(cid)
        if peer is not None:
            said = text.decode(errors="replace")
            self._log.error(f"{peer.log_prefix} - Leafnode Error {said}")
            if cid in self._dialled:
                self._last_words[cid] = said
            self._engine.proceed(cid)

    def who(self, cid: int) -> Who | None:
        """Who is at the other end of a leaf node connection; None for what is none."""
        peer, newcomer = self.roster.find(cid), self.desk.newcomer(cid)
        if newcomer is not None:
            return stranger_of(newcomer)
        return None if peer is None else leaf_of(peer)

    def closed(self, cid: int, reason: CloseReason, detail: str) -> bytes | None:
        """A connection has ended; the note about it, as JSON, when it was a leaf node's."""
        newcomer, peer = self.desk.forget(cid), self.roster.leave(cid)
        known = newcomer or peer
        if known is None:
            return None
        if detail:
            self._log.error(f"{known.log_prefix} - {detail}")
        gone = self._gone.pop(cid, None)
        if gone is not None:
            del self._dialled[cid]
            self._last_words.setdefault(cid, detail)
            gone.set()
        remote = f" - Remote: {peer.remote_name}" if peer is not None and peer.remote_name else ""
        self._log.info(f"{known.log_prefix} - Leafnode connection closed: {reason.text}{remote}")
        return leaf_note_text(known.note)

    def prefix(self, cid: int) -> str:
        """How the log names a leaf node connection; empty for what is none."""
        known: LeafPeer | None = self.roster.find(cid)
        if known is not None:
            return known.log_prefix
        newcomer = self.desk.newcomer(cid)
        return "" if newcomer is None else newcomer.log_prefix
