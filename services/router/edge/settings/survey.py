"""Asks all nodes of the hub about the sites that are connected to them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
import trio
from msgspec import Struct

from natsfleet.router.edge.settings.links import LOG_TIMEOUT_S, SiteLinks
from natsfleet.router.edge.settings.report_writer import ReportWriter
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.system.site_settings import RESPONSE_BYTES_MAX, ListServers, ReadSiteLog, ServerReport
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.internal_subjects import SITES_SURVEY
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

TIMEOUT_S: Final = 3.0
"""How long to wait for a node of the cluster that does not answer, such as one of release 1.2.0."""
OTHER_CLUSTERS_S: Final = 0.5
"""How long to wait for the nodes behind gateways, whose number is unknown."""


class Findings(Struct, omit_defaults=True):
    """What one node, or all, have found. A server's log is None if it has not arrived."""

    server_id: str = ""
    reports: list[ServerReport] = []
    logs: dict[str, list[str] | None] = {}


class Survey:
    """`list_nodes` returns the IDs of the cluster's other nodes, or None if the hub has gateways."""

    def __init__(
        self,
        links: SiteLinks,
        writer: ReportWriter,
        peers: PeerRequests,
        log: Logger,
        *,
        list_nodes: Callable[[], set[str] | None],
    ) -> None:
        self._links = links
        self._writer = writer
        self._peers = peers
        self._log = log
        self._list_nodes = list_nodes

    async def ask_all(self, request: ListServers | ReadSiteLog, *, logs_expected: int = 0) -> Findings:
        """Return the findings of all nodes that answer. A request for logs ends when as many as expected are here."""
        found, awaited = await self._find(request), self._list_nodes()
        is_for_logs = isinstance(request, ReadSiteLog)

        def is_complete() -> bool:
            return len(found.logs) >= logs_expected if is_for_logs else awaited is not None and not awaited

        def add(payload: bytes) -> bool:
            try:
                other = decode_json(payload, Findings, bytes_max=RESPONSE_BYTES_MAX)
            except InvalidJsonError:
                return False
            found.reports += other.reports
            found.logs |= other.logs
            if awaited is not None:
                awaited.discard(other.server_id)
            return is_complete()

        if not is_complete():
            timeout_s = OTHER_CLUSTERS_S if awaited is None else TIMEOUT_S
            timeout_s += LOG_TIMEOUT_S if is_for_logs else 0
            await self._peers.gather(SITES_SURVEY, msgspec.json.encode(request), timeout_s=timeout_s, is_last=add)
        return found

    async def answer(self, message: Delivery) -> None:
        """Answer the request of another node."""
        with Boundary(self._log, "a survey of sites"):
            try:
                request: ListServers | ReadSiteLog = decode_json(message.payload, ListServers | ReadSiteLog)
            except InvalidJsonError:
                return
            self._peers.respond(message, msgspec.json.encode(await self._find(request)))

    async def _find(self, request: ListServers | ReadSiteLog) -> Findings:
        found = Findings(self._peers.server_id)
        if isinstance(request, ReadSiteLog):
            async with trio.open_nursery() as nursery:
                for cid in self._links.list_connections(request.name):
                    nursery.start_soon(self._add_log, found, cid, request.lines)
            return found
        if not request.only_connected:
            sites = set(request.sites)
            found.reports += [each for each in self._writer.list_unwritten() if not sites or each.name.site in sites]
        cids = self._links.list_connections(*request.sites)
        lagging = self._links.select_lagging(cids)
        for cid in cids:
            report = self._links.describe(cid, with_status=request.with_status, is_lagging=cid in lagging)
            if report is not None:
                found.reports.append(report)
            await trio.lowlevel.checkpoint()
        return found

    async def _add_log(self, found: Findings, cid: int, lines: int) -> None:
        if (report := self._links.describe(cid)) is not None and report.takes_settings:
            found.logs[report.name.server] = await self._links.read_log(cid, lines)
