"""The hub's side of enrolment: logs sites in by their records, and disconnects them when those change."""

from __future__ import annotations

import secrets
import time
from contextlib import suppress
from typing import Final, assert_never

import msgspec
import trio

from natsfleet.router.auth.login_waits import AccountLookup
from natsfleet.router.auth.result import Rejected
from natsfleet.router.edge.admin import EnrolmentError, SiteAdmin
from natsfleet.router.edge.outage import Outage
from natsfleet.router.edge.record_view import CHECK_INTERVAL_S, RecordView
from natsfleet.router.edge.records import SiteRecords
from natsfleet.router.edge.site_connections import SiteConnections
from natsfleet.router.edge.site_mirrors import SiteMirrors
from natsfleet.router.edge.stream_provider import HubStreamProvider, SiteAccount
from natsfleet.router.jetstream.client import JetStreamClient, StoreError
from natsfleet.router.leafnodes.connect_handler import LeafConnectHandler
from natsfleet.router.leafnodes.site_rights import (
    SiteLogin,
    check_claim,
    check_record,
    find_account,
    has_joined,
    join_site,
)
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.config.options.declarations import EdgeOptions
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.native import MqttEngine
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.system import enrolment
from natsfleet.shared.system.enrolment import SiteRecord, SiteRequest, SiteResponse, format_server_label
from natsfleet.shared.system.reports import Enrolment, InvitedSite
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.telemetry.log import About
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.edge import INBOX_PREFIX, MIRROR_API, RECORDS_STREAM
from natsfleet.shared.wire.internal_subjects import SITES_CHANGED, SITES_CONNECTED
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

RESPONSE_TAG: Final = 1 << 47
MIRROR_TAG: Final = RESPONSE_TAG + 1
READ_PAUSE_FACTOR: Final = 4
"""After it has read the records, a node pauses this many times as long, within the two limits below."""
READ_PAUSE_MIN_S: Final = 0.1
READ_PAUSE_MAX_S: Final = 2.0
REVOKED_REPORT_S: Final = 2 * 86_400
GATHER_S: Final = 0.5
_UNAVAILABLE: Final = "The record of edge sites is unavailable"
_TOO_MANY_CONNECTIONS: Final = "The site has too many connections to this node"


class _Store:
    """The router's access to the sites' account, and its last view of all records."""

    def __init__(self, core: RouterCore, account: str) -> None:
        self.account: Final = account
        self.number: Final = core.numbers.number(account)
        inbox = f"{INBOX_PREFIX}{secrets.token_hex(8)}."
        self.client: Final = JetStreamClient(
            MqttEngine(core.engine), account=self.number, inbox=inbox, tag=RESPONSE_TAG
        )
        self.records: Final = SiteRecords(self.client)
        self.view: Final = RecordView(self.records)
        core.engine.unsubscribe(MIRROR_TAG)
        core.engine.subscribe(self.number, f"{MIRROR_API}.CONSUMER.>".encode(), MIRROR_TAG)


class EdgeService:
    """Tasks run in `nursery`. `port` is that of the leafnode listener."""

    def __init__(
        self,
        core: RouterCore,
        config: LiveConfig,
        leafnodes: LeafConnectHandler,
        peers: PeerRequests,
        nursery: trio.Nursery,
        *,
        lookup: AccountLookup,
        port: int,
    ) -> None:
        self._core = core
        self._config = config
        self._leafnodes = leafnodes
        self._peers = peers
        self._nursery = nursery
        self._lookup = lookup
        self._port = port
        self._store: _Store | None = None
        self._changed = trio.Event()
        self._connections = SiteConnections(leafnodes.enrolled)
        self._mirrors = SiteMirrors(core, leafnodes.enrolled, nursery, open_account=self._open_account)
        self._streams = HubStreamProvider(leafnodes, core.log, open_account=self._open_account)
        self._outage = Outage(
            core.log,
            started="Cannot read the record of edge sites",
            ended="JetStream answers for the record of edge sites again",
        )
        leafnodes.on_site_login = lambda login: nursery.start_soon(self._log_in, login, name="site login")
        peers.subscribe(SITES_CHANGED, lambda _: self._changed.set())
        peers.serve(SITES_CONNECTED, self._report_connected)
        subject = f"$SYS.REQ.SERVER.{peers.server_id}.{enrolment.ENDPOINT}"
        peers.serve(subject, lambda request: nursery.start_soon(self._serve, request, name="edge request"))
        nursery.start_soon(self._follow_records, name="edge sites")
        nursery.start_soon(self._streams.run, name="hub streams")

    def summarize(self) -> Enrolment:
        known, since_s = {} if self._store is None else self._store.view.known, time.time() - REVOKED_REPORT_S
        joined = [name for name, each in known.items() if each.joined_s and not each.revoked_s]
        return Enrolment(
            joined=[] if self._leafnodes.policy.edge is None else joined,
            invited=self._list_invited(),
            revoked=[name for name, each in known.items() if each.revoked_s > since_s],
            unapplied=self._streams.list_unapplied(),
        )

    def _list_invited(self) -> list[InvitedSite]:
        if self._store is None or self._leafnodes.policy.edge is None:
            return []
        now_s = time.time()
        invited = (each for each in self._store.view.known.values() if each.find_state(now_s) == "invited")
        return [InvitedSite(each.name, self._store.account, each.added_s) for each in invited]

    async def open_account(self) -> SiteAccount:
        """Return the sites' account for another service. Raise EnrolmentError if they have none."""
        return await self._open_account()

    def find_record(self, name: str) -> SiteRecord | None:
        """Return a site's record as of the last check, which can be a few seconds old."""
        return None if self._store is None else self._store.view.known.get(name)

    def on_message(self, message: Delivery) -> bool:
        """Return False if the message is for another component."""
        if message.tag == RESPONSE_TAG and self._store is not None:
            self._store.client.on_response(message)
        elif message.tag == MIRROR_TAG:
            self._mirrors.on_request(message)
        return message.tag in (RESPONSE_TAG, MIRROR_TAG)

    def _require_edge(self) -> EdgeOptions:
        if (edge := self._leafnodes.policy.edge) is None:
            raise EnrolmentError("this node's fleet block has no edge block")
        return edge

    async def _open_store(self, *, looks_up: bool = True) -> _Store:
        """Raise EnrolmentError if the sites have no account."""
        edge, directory = self._require_edge(), self._leafnodes.directory
        is_missing = edge.account not in directory.accounts and is_public(edge.account, KeyKind.ACCOUNT)
        if is_missing and directory.has_resolver and looks_up:
            await self._lookup.wait_for(edge.account)
        if (account := find_account(edge, self._leafnodes.directory)) is None:
            raise EnrolmentError(f"the edge block's account {quote(edge.account)} is unknown, or is the system account")
        if self._store is None or self._store.account != account.name:
            if self._store is not None:
                self._streams.check_all()
            self._store = _Store(self._core, account.name)
        return self._store

    async def _open_account(self) -> SiteAccount:
        store = await self._open_store()
        return SiteAccount(store.account, store.client, self._require_edge())

    # Logins.

    async def _log_in(self, login: SiteLogin) -> None:
        cid, name, engine = login.pending.cid, login.connect.name, self._core.engine

        def abort() -> None:
            engine.close(cid, CloseReason.INTERNAL_ERROR, errors.INTERNAL_ERROR)

        with Boundary(self._core.log, "the login of a site", on_failure=abort):
            try:
                result = check_claim(login) or await self._check_record(login)
            except (EnrolmentError, StoreError) as error:
                text = f"Cannot check edge site {quote(name)}: {error}"
                result = Rejected(err_text=_UNAVAILABLE, close_reason=CloseReason.AUTHENTICATION_FAILURE, log_text=text)
            self._leafnodes.finish_site_login(login, result)
            if isinstance(result, SiteRecord):
                self._streams.on_login(cid)
                self._mirrors.on_login(result, self._leafnodes.policy.edge)
                for excess in self._connections.add(result, cid):
                    engine.close(excess, CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION, _TOO_MANY_CONNECTIONS)

    async def _check_record(self, login: SiteLogin) -> SiteRecord | Rejected:
        """Every login reads the record anew, so a node that is cut off from the others admits no revoked site."""
        store = await self._open_store()
        while True:
            old, seq = await store.records.read(login.connect.name)
            new = check_record(login, old)
            if isinstance(new, SiteRecord) and not has_joined(login, new):
                new = join_site(login, new, await store.records.read_time_s())
            if store is not self._store:
                raise EnrolmentError("the account of the sites has changed")
            if isinstance(new, Rejected):
                return new
            if new == old:
                return await self._leafnodes.claim_site_name(login, account=store.account) or new
            if await store.records.replace(new, seq=seq):
                key = login.options.nkey
                self._log(store, f"Edge site {quote(new.name)} has joined from {login.pending.ip} with key {key}")
                self._announce_change()

    # Changes of the records.

    def _announce_change(self) -> None:
        self._changed.set()
        self._peers.send(SITES_CHANGED, b"", reply="")

    async def _follow_records(self) -> None:
        is_first = True
        while True:
            self._changed, started_s = trio.Event(), trio.current_time()
            self._mirrors.follow(self._leafnodes.policy.edge)
            with Boundary(self._core.log, "the record of sites"), suppress(EnrolmentError), self._outage.watch():
                await self._compare(await self._open_store(looks_up=is_first))
            is_first = False
            ended_s = trio.current_time()
            pause_s = max(READ_PAUSE_FACTOR * (ended_s - started_s), READ_PAUSE_MIN_S)
            await trio.sleep_until(ended_s + min(pause_s, READ_PAUSE_MAX_S))
            with trio.move_on_at(find_next_tick(CHECK_INTERVAL_S)):
                await self._changed.wait()

    async def _compare(self, store: _Store) -> None:
        """Close the connections whose records have changed. A site that may stay then logs in again."""
        if (version := await store.records.read_version()) is None:
            # The stream does not exist until the first site is added.
            if store.view.version is not None or self._leafnodes.enrolled:
                raise StoreError(f"stream {RECORDS_STREAM} did not respond, or has no leader")
            return
        await store.view.update(version)
        enrolled = self._leafnodes.enrolled
        for cid, record in [(cid, each) for cid, each in enrolled.items() if store.view.known.get(each.name) != each]:
            # The login may be newer than the view.
            if (current := (await store.records.read(record.name)).record) != record:
                is_revoked = current is None or bool(current.revoked_s) or current.key != record.key
                text = f"{errors.AUTHORIZATION_VIOLATION}: the site has been revoked" if is_revoked else None
                self._core.engine.close(
                    cid, CloseReason.CREDENTIALS_REVOKED if text else CloseReason.CLIENT_CLOSED, text
                )
                self._mirrors.review(record.name)
                self._changed.set()
        self._leafnodes.sites.forget_revoked(
            {name for name, each in store.view.known.items() if each.revoked_s}, store.account
        )

    # Requests of `natsfleet edge`.

    async def _serve(self, message: Delivery) -> None:
        response = SiteResponse(error=DESCRIPTION)
        with Boundary(self._core.log, "a request about edge sites"):
            try:
                request: SiteRequest = decode_json(message.payload, SiteRequest)
                response = await self._answer(request)
            except (EnrolmentError, StoreError, InvalidJsonError) as error:
                response = SiteResponse(error=str(error))
        if message.reply:
            self._peers.respond(message, msgspec.json.encode(response))

    async def _answer(self, request: SiteRequest) -> SiteResponse:
        store = await self._open_store()
        admin = SiteAdmin(
            options=self._config.options,
            edge=self._require_edge(),
            port=self._port,
            client=store.client,
            records=store.records,
        )
        match request:
            case enrolment.ListSites():
                return await admin.list_sites(request)
            case enrolment.ListConnected():
                return await self._gather_connected()
            case enrolment.AddSite():
                response, action = await admin.add(request), "has been added"
            case enrolment.RevokeSite():
                response, action = await admin.revoke(request), "has been revoked"
            case enrolment.SetGroup():
                response, action = await admin.set_group(request), f"is now in group {quote(request.group)}"
            case _:
                assert_never(request)
        self._log(store, f"Edge site {quote(request.name)} {action}")
        self._announce_change()
        return response

    def _list_connected(self) -> dict[str, str]:
        names = [each.name for each in self._leafnodes.enrolled.values()]
        names += [format_server_label(peer.name, peer.member) for peer in self._leafnodes.registry if peer.member]
        return dict.fromkeys(names, self._leafnodes.server.server_name)

    def _report_connected(self, request: Delivery) -> None:
        self._peers.respond(request, msgspec.json.encode(self._list_connected()))

    async def _gather_connected(self) -> SiteResponse:
        connected = self._list_connected()
        for payload in await self._peers.gather(SITES_CONNECTED, b"", timeout_s=GATHER_S, is_last=lambda _: False):
            connected |= self._peers.decode(payload, dict[str, str]) or {}
        return SiteResponse(connected=connected)

    def _log(self, store: _Store, text: str) -> None:
        self._core.log.info(text, About(store.account))
