"""Runs the hub's tasks for the settings of its sites, and answers the requests of `natsfleet edge` about them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import assert_never

import msgspec
import trio
from msgspec.structs import replace

from natsfleet.router.edge.admin import EnrolmentError
from natsfleet.router.edge.service import EdgeService
from natsfleet.router.edge.settings.certificates import HubCertificates
from natsfleet.router.edge.settings.delivery import SettingsDelivery
from natsfleet.router.edge.settings.links import SiteLinks
from natsfleet.router.edge.settings.plan_reader import PlanReader
from natsfleet.router.edge.settings.report_writer import ReportWriter
from natsfleet.router.edge.settings.rollouts import start_rollout, update_rollout
from natsfleet.router.edge.settings.store import merge_reports
from natsfleet.router.edge.settings.survey import Survey
from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.leafnodes.service import LeafnodeService
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.system.site_settings import (
    ENDPOINT,
    ListServers,
    ReadLayer,
    ReadSiteLog,
    ServerReport,
    ServerView,
    SettingsRequest,
    SettingsResponse,
    StartRollout,
    UpdateRollout,
    identify_device,
)
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.wire.edge import find_name_error
from natsfleet.shared.wire.internal_subjects import SITES_SETTINGS_CHANGED, SITES_SURVEY
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json


class SettingsService:
    """`list_routed` returns the IDs of the servers to which this one has a route.

    `reload_leafnodes` applies the options that `certificates` chooses to the leafnode port.
    """

    def __init__(
        self,
        core: RouterCore,
        config: LiveConfig,
        edge: EdgeService,
        leafnodes: LeafnodeService,
        peers: PeerRequests,
        *,
        list_routed: Callable[[], set[str]],
        reload_leafnodes: Callable[[], None],
    ) -> None:
        self._config = config
        self._edge = edge
        self._peers = peers
        self._log = log = core.log
        self._reload_leafnodes = reload_leafnodes
        self.certificates = HubCertificates(config, log, list_reports=self._list_admitted, on_switch=self._on_switch)
        self._plans = PlanReader(edge.open_account, self.certificates.read_cas)
        links = SiteLinks(leafnodes.connect_handler, core.engine, log)
        self._delivery = SettingsDelivery(links, self._plans, log)
        self._writer = ReportWriter(links, self._plans, log)
        has_gateways = config.options.gateway is not None
        self._survey = Survey(
            links, self._writer, peers, log, list_nodes=lambda: None if has_gateways else list_routed()
        )
        links.on_change = self._on_link_change
        leafnodes.connect_handler.on_site_admitted = links.on_admitted
        leafnodes.on_site_message = links.on_message
        leafnodes.on_closing = links.on_closing

    def start(self, nursery: trio.Nursery) -> None:
        peers = self._peers
        peers.subscribe(SITES_SETTINGS_CHANGED, lambda _: self._delivery.wake())
        peers.serve(SITES_SURVEY, lambda request: nursery.start_soon(self._survey.answer, request, name="site survey"))
        subject = f"$SYS.REQ.SERVER.{peers.server_id}.{ENDPOINT}"
        peers.serve(subject, lambda request: nursery.start_soon(self._serve, request, name="settings request"))
        nursery.start_soon(self._delivery.run, name="site settings")
        nursery.start_soon(self._writer.run, name="site reports")
        nursery.start_soon(self.certificates.run, name="hub certificate")

    def on_reload(self) -> None:
        self.certificates.on_reload()
        self._delivery.wake()

    def _on_switch(self) -> None:
        self._reload_leafnodes()
        self._delivery.wake()

    async def _list_admitted(self) -> list[ServerReport]:
        """Leave out the devices that are known to be revoked or replaced."""
        reports = list[ServerReport]()
        for view in (await self._list_servers(ListServers())).servers:
            record = self._edge.find_record(view.report.name.site)
            if record is None or (not record.revoked_s and identify_device(record) == view.report.device):
                reports.append(view.report)
        return reports

    def _on_link_change(self, cid: int, report: ServerReport) -> None:
        self._delivery.on_change(cid, report)
        self._writer.add(report)

    async def _serve(self, message: Delivery) -> None:
        response = SettingsResponse(error=DESCRIPTION)
        with Boundary(self._log, "a request about the settings of sites"):
            try:
                request: SettingsRequest = decode_json(message.payload, SettingsRequest)
                response = await self._answer(request)
            except (EnrolmentError, StoreError, InvalidJsonError) as error:
                response = SettingsResponse(error=str(error))
        if message.reply:
            self._peers.respond(message, msgspec.json.encode(response))

    async def _answer(self, request: SettingsRequest) -> SettingsResponse:
        match request:
            case ListServers():
                return await self._list_servers(request)
            case ReadSiteLog():
                return await self._read_logs(request)
            case ReadLayer():
                plan = await self._plans.read()
                return SettingsResponse(layer=plan.find_layer(request.scope), rollout=plan.rollout, seq=plan.seq)
            case StartRollout():
                await start_rollout(request, self._plans, self._config.options, list_reports=self._list_admitted)
            case UpdateRollout():
                await update_rollout(request, self._plans)
            case _:
                assert_never(request)
        self._delivery.wake()
        self._peers.send(SITES_SETTINGS_CHANGED, b"", reply="")
        plan = await self._plans.read()
        if (rollout := plan.rollout) is not None and not rollout.progress.released:
            what = "rollback" if rollout.progress.is_rollback else "rollout"
            revision, scope = rollout.layer.revision, rollout.layer.scope
            self._log.info(f"The {what} of settings revision {revision} for {scope} is {rollout.progress.state}")
        return SettingsResponse(rollout=rollout, seq=plan.seq)

    async def _list_servers(self, request: ListServers) -> SettingsResponse:
        # The stream is read last, so that it has what a node has written since its answer.
        found = (await self._survey.ask_all(request)).reports
        stored = [] if request.only_connected else await self._read_stored(request.sites)
        plan = await self._plans.read()
        by_site = defaultdict[str, list[ServerReport]](list)
        for report in (*stored, *sorted(found, key=lambda each: each.contact_s)):
            by_site[report.name.site].append(report)
        views = list[ServerView]()
        for site, reports in by_site.items():
            record = self._edge.find_record(site)
            for report in merge_reports(reports):
                # A site that is away may have been moved to another group.
                group = report.group if record is None or report.node else record.group
                views.append(plan.assess(replace(report, group=group)))
            await trio.lowlevel.checkpoint()
        return SettingsResponse(servers=views, rollout=plan.rollout, seq=plan.seq, ca_pem=plan.ca_pem)

    async def _read_stored(self, sites: list[str]) -> list[ServerReport]:
        store = await self._plans.open_store()
        if not sites:
            return await store.read_all_reports()
        return [report for site in sites if not find_name_error(site) for report in await store.read_reports(site)]

    async def _read_logs(self, request: ReadSiteLog) -> SettingsResponse:
        connected = (await self._survey.ask_all(ListServers(sites=[request.name], only_connected=True))).reports
        if not connected:
            raise EnrolmentError(f"no site {quote(request.name)} is connected, and the hub keeps no copy of a log")
        servers = {report.name.server for report in connected if report.takes_settings}
        if not servers:
            raise EnrolmentError(f"{request.name} is unable to take settings, and therefore sends no log either")
        found = (await self._survey.ask_all(request, logs_expected=len(servers))).logs
        logs = {server: lines for server, lines in sorted(found.items()) if lines is not None}
        if missing := servers - logs.keys():
            raise EnrolmentError(f"{', '.join(sorted(missing))} did not send the log in time; ask for fewer lines")
        return SettingsResponse(logs=logs)
