"""The hub's end of the messages about settings, for the enrolled sites that are connected to this node."""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import count
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.leafnodes.connect_handler import LeafConnectHandler
from natsfleet.router.leafnodes.protocol import LeafConnect
from natsfleet.router.leafnodes.registry import LeafPeer
from natsfleet.router.leafnodes.site_status import make_printable
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.replies import PendingRequests
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.system.reports import SITE_NAME_CHARS_MAX
from natsfleet.shared.system.site_settings import (
    ServerName,
    ServerReport,
    ServerView,
    format_standing,
    identify_device,
)
from natsfleet.shared.telemetry.log import About, Logger, sanitize_line
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.site_settings import (
    REASON_CHARS_MAX,
    Confirmation,
    LogPage,
    Offer,
    ReadLog,
    SettingsState,
    ToSite,
    encode_control,
    parse_to_hub,
)
from natsfleet.shared.wire.untrusted_json import InvalidJsonError

LOG_TIMEOUT_S: Final = 15.0
LOG_CHARS_MAX: Final = 2 << 20
"""More than the lines that a site keeps."""


class _Link(Struct):
    peer: LeafPeer
    report: ServerReport
    sent: tuple[str, int] | None = None
    """The ID and the attempt of the offer that was sent since the site's last state."""


class SiteLinks:
    """`on_change` is called with a connection and its report when it begins, has a new state, or ends."""

    def __init__(self, leafnodes: LeafConnectHandler, engine: ForwardingEngine, log: Logger) -> None:
        self.on_change: Callable[[int, ServerReport], None] = lambda cid, report: None
        self._leafnodes = leafnodes
        self._engine = engine
        self._log = log
        self._links: dict[int, _Link] = {}
        self._log_requests = count(1)
        self._log_pages = PendingRequests[LogPage]()
        self._awaited_pages: set[tuple[int, int]] = set()

    def __len__(self) -> int:
        return len(self._links)

    def list_connections(self, *names: str) -> list[int]:
        """Return the connections of the sites or servers with these names, or all."""
        wanted = set(names)
        return [
            cid
            for cid, link in self._links.items()
            if not wanted or link.report.name.site in wanted or link.report.name.server in wanted
        ]

    def select_lagging(self, cids: list[int]) -> set[int]:
        """Return the connections whose latest status may be outdated, because their input waits in a queue."""
        return set(self._engine.select_lagging(cids))

    def describe(self, cid: int, *, with_status: bool = False, is_lagging: bool = False) -> ServerReport | None:
        """Return a connection's report as of now, or None if it has closed."""
        link = self._links.get(cid)
        site = self._leafnodes.sites.find(cid, is_lagging=is_lagging)
        if link is None or site is None:
            return None
        return replace(
            link.report,
            contact_s=time.time(),
            version=site.version,
            unsent=site.status.unsent if site.status is not None and site.status.is_counted else None,
            status=site.status if with_status else None,
        )

    # Events of the connections.

    def on_admitted(self, peer: LeafPeer, record: SiteRecord, connect: LeafConnect) -> None:
        report = ServerReport(
            name=ServerName(record.name, make_printable(peer.member or peer.name, SITE_NAME_CHARS_MAX)),
            device=identify_device(record),
            group=record.group,
            node=self._leafnodes.server.server_name,
            connected_s=peer.started_ns / 1e9,
            contact_s=peer.started_ns / 1e9,
            takes_settings=connect.extensions.takes_settings,
        )
        self._links[peer.cid] = _Link(peer, report)
        self.show(peer.cid, ServerView(report, "unknown" if connect.extensions.takes_settings else "unable"))
        self._announce(peer.cid)

    def on_closing(self, cid: int, silent_s: float) -> None:
        """The link may have been dead for `silent_s` already."""
        report = self.describe(cid)
        self._links.pop(cid, None)
        if report is not None:
            contact_s = max(report.contact_s - silent_s, report.connected_s)
            self.on_change(cid, replace(report, node="", contact_s=contact_s))

    def on_message(self, cid: int, text: bytes) -> None:
        """Whatever the hub has not asked for counts towards the site's limit on statuses."""
        if (link := self._links.get(cid)) is None:
            return
        message: SettingsState | LogPage | None = None
        try:
            message = parse_to_hub(text)
        except InvalidJsonError as error:
            self._log.debug(f"{link.peer.log_prefix} - Ignoring an invalid message about settings: {error}")
        if isinstance(message, LogPage) and (key := (cid, message.request)) in self._awaited_pages:
            self._awaited_pages.remove(key)
            self._log_pages.deliver(key, message)
        elif not self._leafnodes.sites.count_message(link.peer, time.time()):
            self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)
        elif isinstance(message, SettingsState) and link.report.takes_settings:
            self._on_state(link, message)

    def _on_state(self, link: _Link, state: SettingsState) -> None:
        if state.trial:
            self._send(link.peer.cid, Confirmation(state.trial))
        if state.failure is not None:
            failure = replace(state.failure, reason=make_printable(state.failure.reason, REASON_CHARS_MAX))
            state = replace(state, failure=failure)
            if link.report.state is None or link.report.state.failure != failure:
                text = f"Edge site {link.report.name} has {failure.kind} the settings of revision {failure.revision}"
                self._log.warn(f"{text}; `natsfleet edge status` has the reason", About(link.peer.account))
        if state != link.report.state:
            link.report, link.sent = replace(link.report, state=state), None
            self._announce(link.peer.cid)

    def _announce(self, cid: int) -> None:
        if (report := self.describe(cid)) is not None:
            self.on_change(cid, report)

    # What the hub does with them.

    def show(self, cid: int, view: ServerView) -> None:
        """Set what the console shows about the connection's settings."""
        self._leafnodes.sites.set_settings(cid, format_standing(view), takes_settings=view.report.takes_settings)

    def offer(self, cid: int, offer: Offer) -> None:
        link = self._links[cid]
        if link.sent != (offer.id, offer.attempt):
            link.sent = offer.id, offer.attempt
            self._send(cid, offer)

    async def read_log(self, cid: int, lines_max: int) -> list[str] | None:
        """Return a server's latest log lines, or None if it does not send them in time."""
        lines: list[str] = []
        before = chars = 0
        with trio.move_on_after(LOG_TIMEOUT_S):
            while len(lines) < lines_max and chars < LOG_CHARS_MAX:
                request = ReadLog(request=next(self._log_requests), before=before, count=lines_max - len(lines))
                page = await self._read_page(cid, request)
                lines[:0] = map(sanitize_line, page.lines)
                chars += sum(map(len, page.lines))
                before = page.first
                if not page.lines or before <= 1:
                    break
            return lines[-lines_max:]
        return None

    async def _read_page(self, cid: int, request: ReadLog) -> LogPage:
        key = (cid, request.request)
        self._awaited_pages.add(key)
        try:
            with self._log_pages.expect(key) as pages:
                self._send(cid, request)
                return await pages.next()
        finally:
            self._awaited_pages.discard(key)

    def _send(self, cid: int, message: ToSite) -> None:
        self._engine.send_to_peer(cid, encode_control(message))
