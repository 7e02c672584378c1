"""Carries out the requests of `natsfleet edge`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import aclosing
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.config.compiler import listener_urls
from natsfleet.router.edge.commands import CommandQueue
from natsfleet.router.edge.hub_streams import create_hub_streams
from natsfleet.router.edge.records import REPLICAS, SiteRecords
from natsfleet.router.jetstream.client import JetStreamClient
from natsfleet.shared.config.declared_json import build_api_config
from natsfleet.shared.config.options.declarations import EdgeOptions
from natsfleet.shared.config.options.leafnodes import LeafnodesOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.site_servers import find_servers_error, replicate_template
from natsfleet.shared.config.site_template import (
    build_site_template,
    list_hub_streams,
    list_merged_streams,
    list_site_streams,
)
from natsfleet.shared.config.urls import parse_leaf_url
from natsfleet.shared.files.site_ca import SiteCaError, read_site_ca
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.system.enrolment import (
    AddSite,
    HubDetails,
    ListSites,
    RevokeSite,
    SetGroup,
    SiteRecord,
    SiteResponse,
    SiteServer,
)
from natsfleet.shared.wire.edge import find_name_error
from natsfleet.shared.wire.quote import quote

PAGE_SITES: Final = 1000


class EnrolmentError(Exception):
    """A request is refused. The text says why, and what the operator can do."""


class SiteAdmin(Struct, frozen=True, kw_only=True):
    """Serves one request. Methods raise EnrolmentError or StoreError. `port` is that of the leafnode listener."""

    options: Options
    edge: EdgeOptions
    port: int
    client: JetStreamClient
    records: SiteRecords

    async def add(self, request: AddSite) -> SiteResponse:
        name = self._check_name(request.name)
        self._check_group(request.group)
        if not (is_public(request.key, KeyKind.USER) if request.key else request.token_sha256):
            raise EnrolmentError("the request has neither a user key nor a token")
        _check_servers(request)
        hub = await self._describe_hub(request)
        if not await self.records.exists():
            routes = self.options.cluster.routes if self.options.cluster is not None else ()
            await self.records.create(replicas_min=min(max(len(routes), 1), REPLICAS))
        now_s = await self.records.read_time_s()
        new = SiteRecord(name=name, key=request.key, token_sha256=request.token_sha256, added_s=now_s)
        new = replace(new, expires_s=0 if request.key else now_s + request.lifetime_s)
        new = replace(new, servers=tuple(map(SiteServer, request.servers)))

        def invite(old: SiteRecord | None) -> SiteRecord:
            if old is not None and old.key and not old.revoked_s and not request.replaces:
                raise EnrolmentError(f"{name} has a key already. To give it to another device, add --replace")
            return replace(new, group=request.group or (old.group if old is not None and not old.revoked_s else ""))

        invite(earlier := (await self.records.read(name)).record)
        warnings = [f"there was no site {name} to replace"] if request.replaces and earlier is None else []
        if earlier is not None and not earlier.key and earlier.find_state(now_s) == "invited":
            warnings.append(f"the earlier token for {name} is no longer valid")
        if earlier is not None and earlier.servers and not request.servers:
            warnings.append(f"{name} was a cluster, and without --servers it is now one server")
        await create_hub_streams(self.client, hub_streams := list_hub_streams(self.edge, name))
        if earlier is not None:
            await self._provide_commands(replace(earlier, group=invite(earlier).group))
        else:
            await self._provide_commands(invite(None), is_new_site=True)
        return SiteResponse(
            records=[await self._change(name, invite)],
            warnings=warnings + self._list_warnings(),
            hub=hub,
            site_streams=[build_api_config(each) for each in list_site_streams(self.edge, name)],
            hub_streams=[each.name for each in (*hub_streams, *list_merged_streams(self.edge))],
        )

    async def revoke(self, request: RevokeSite) -> SiteResponse:
        await self._require_records(request.name)
        now_s = await self.records.read_time_s()
        return await self._update(request.name, lambda old: replace(old, revoked_s=old.revoked_s or now_s))

    async def set_group(self, request: SetGroup) -> SiteResponse:
        self._check_group(request.group)
        await self._require_records(request.name)
        response = await self._update(request.name, lambda old: replace(old, group=request.group))
        await self._provide_commands(response.records[0])
        return response

    async def _provide_commands(self, record: SiteRecord, *, is_new_site: bool = False) -> None:
        if self.edge.commands is not None:
            await CommandQueue(self.client, self.edge.commands, record).provide(is_new_site=is_new_site)

    async def list_sites(self, request: ListSites) -> SiteResponse:
        page = list[SiteRecord]()
        if await self.records.exists():
            async with aclosing(self.records.read_all(after=request.after)) as stored:
                async for record, seq in stored:
                    page += [] if record is None else [record]
                    if len(page) == PAGE_SITES:
                        return SiteResponse(records=page, after=seq, warnings=self._list_lost_groups(page))
        return SiteResponse(records=page, warnings=self._list_lost_groups(page))

    def _list_lost_groups(self, records: Iterable[SiteRecord]) -> list[str]:
        lost = {each.group for each in records if each.group and not each.revoked_s} - self.edge.groups.keys()
        return [f"the edge block has no group {quote(name)}, so it grants its sites nothing" for name in sorted(lost)]

    async def _require_records(self, name: str) -> None:
        if find_name_error(name) or not await self.records.exists():
            raise _describe_missing(name)

    async def _update(self, name: str, change: Callable[[SiteRecord], SiteRecord]) -> SiteResponse:
        def change_existing(old: SiteRecord | None) -> SiteRecord:
            if old is None:
                raise _describe_missing(name)
            return change(old)

        return SiteResponse(records=[await self._change(name, change_existing)])

    async def _change(self, name: str, change: Callable[[SiteRecord | None], SiteRecord]) -> SiteRecord:
        while True:
            old, seq = await self.records.read(name)
            if (new := change(old)) == old or await self.records.replace(new, seq=seq):
                return new

    def _check_name(self, name: str) -> str:
        if error := find_name_error(name):
            raise EnrolmentError(error)
        cluster = self.options.cluster.name if self.options.cluster is not None else ""
        if name in (self.options.js_domain.name, cluster):
            raise EnrolmentError(f"{name} is the name of the hub's JetStream domain or cluster")
        return name

    def _check_group(self, group: str) -> None:
        if group and group not in self.edge.groups:
            known = ", ".join(sorted(self.edge.groups)) or "none"
            raise EnrolmentError(f"the edge block has no group {quote(group)}; its groups are: {known}")

    async def _describe_hub(self, request: AddSite) -> HubDetails:
        listener = self.options.leafnodes or LeafnodesOptions()
        own = listener_urls(host=listener.host, port=self.port, advertise=listener.advertise)
        scheme = "nats" if listener.tls is None else "tls"
        urls = [url if "://" in url else f"{scheme}://{url}" for url in request.urls or own]
        try:
            parsed = [parse_leaf_url(url) for url in urls]
        except ValueError as error:
            raise EnrolmentError(str(error)) from None
        if not parsed or any(url.user or url.password is not None for url in parsed):
            raise EnrolmentError("give --hub the addresses at which the site reaches the hub, without credentials")
        if not request.allows_plaintext and not all(url.tls for url in parsed):
            raise EnrolmentError(
                "without TLS, the site cannot verify the hub, and its token can be read on the way. "
                "Give the leafnodes block a tls block, or add --no-tls"
            )
        return HubDetails(
            urls=urls,
            ca_pem=await trio.to_thread.run_sync(_read_ca, self.edge.ca_file) if self.edge.ca_file else "",
            is_tls_first=listener.tls is not None and listener.tls.handshake_first_delay_ns is not None,
            template=replicate_template(build_site_template(self.edge, request.name), servers=len(request.servers)),
        )

    def _list_warnings(self) -> list[str]:
        warnings = list[str]()
        if (tls := (self.options.leafnodes or LeafnodesOptions()).tls) and (tls.verify or tls.verify_and_map):
            warnings.append("the leafnode port requires a client certificate, which a join token does not provide")
        return warnings


def _describe_missing(name: str) -> EnrolmentError:
    return EnrolmentError(f"there is no site {quote(name)}; `natsfleet edge list` shows all")


def _check_servers(request: AddSite) -> None:
    if not request.servers:
        return
    if request.key:
        raise EnrolmentError("a site that runs nats-server is one server")
    if error := find_servers_error(request.servers):
        raise EnrolmentError(error)
    if request.name in request.servers:
        raise EnrolmentError("a server of a clustered site cannot have the name of the site")


def _read_ca(path: str) -> str:
    try:
        return read_site_ca(path)
    except SiteCaError as error:
        raise EnrolmentError(str(error)) from None
