"""`natsfleet edge list`, `status` and `logs`."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Mapping

import msgspec

from natsfleet.shared.client.client import Client
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.config.pem import parse_certificates
from natsfleet.shared.problems.formatting import format_bytes, format_duration
from natsfleet.shared.system.reports import SiteStatus
from natsfleet.shared.system.site_settings import (
    ListServers,
    ReadSiteLog,
    ServerView,
    SettingsResponse,
    format_names,
    format_standing,
)
from natsfleet.shared.wire.plurals import counted
from natsfleet.tools.command import progress
from natsfleet.tools.edge.hub import read_connected, read_records
from natsfleet.tools.edge.overview import Site, join_sites
from natsfleet.tools.edge.settings_client import ask_settings, format_table, format_time
from natsfleet.tools.edge.site_cluster import describe_links
from natsfleet.tools.edge.trust import assess_trust


class _Row(msgspec.Struct, frozen=True, kw_only=True):
    """`time` is when the site joined or was revoked, or when its token expires. None means unknown."""

    name: str
    state: str
    node: str
    group: str
    time: str
    key: str
    version: str
    revision: int | None
    settings: str
    backlog: int | None
    last_contact: str


async def list_sites(client: Client) -> Mapping[str, object]:
    records, warnings = await read_records(client)
    connected = await read_connected(client)
    try:
        response = await ask_settings(client, ListServers())
    except CommandError as error:
        response = SettingsResponse()
        warnings.append(f"the list lacks versions and settings, because {error}")
    sites = join_sites(records, response.servers)
    if len(parse_certificates(response.ca_pem.encode())) > 1:
        for ca in assess_trust(response.ca_pem, sites):
            if ca.lacking:
                warnings.append(f"the CA {ca.subject} is not yet trusted by {format_names(ca.lacking)}")
    for warning in warnings:
        print(f"Warning: {warning}.", file=sys.stderr, flush=True)
    rows = [_describe(site, connected) for site in sites]
    headings = ("SITE", "STATE", "NODE", "GROUP", "TIME", "VERSION", "REVISION", "SETTINGS", "BACKLOG", "LAST CONTACT")
    progress(format_table([headings, *map(_list_cells, rows)]) if rows else "No site has been added.")
    return {"sites": msgspec.to_builtins(rows)}


def _describe(site: Site, connected: Mapping[str, str]) -> _Row:
    record = site.record
    links = describe_links(record, connected)
    state: str = record.find_state(time.time())
    if state == "joined":
        state = links.state
    time_s = record.revoked_s or record.joined_s or record.expires_s
    return _Row(
        name=record.name,
        state=state,
        node=links.nodes,
        group=record.group,
        time=format_time(time_s) if time_s else "",
        key=record.key,
        version=site.version,
        revision=site.revision,
        settings=site.standing if site.is_admitted and record.joined_s else "",
        backlog=site.backlog,
        last_contact="" if site.contact_s is None else format_time(site.contact_s),
    )


def _list_cells(row: _Row) -> list[str]:
    revision = "" if row.revision is None else str(row.revision)
    backlog = "" if row.backlog is None else str(row.backlog)
    contact = "now" if row.node else row.last_contact
    return [row.name, row.state, row.node, row.group, row.time, row.version, revision, row.settings, backlog, contact]


async def show_status(client: Client, name: str) -> Mapping[str, object]:
    records = [record for record in (await read_records(client))[0] if record.name == name]
    if not records:
        raise CommandError(f"there is no site {name!r}; `natsfleet edge list` shows all")
    response = await ask_settings(client, ListServers(sites=[name], with_status=True))
    (site,) = join_sites(records, response.servers)
    row = _describe(site, await read_connected(client))
    progress(f"{name} is {row.state}, and in {f'group {row.group}' if row.group else 'no group'}.")
    for view in site.servers:
        progress(f"\nServer {view.report.name.server}")
        for label, text in _list_facts(view):
            progress(f"  {label:<14}{text}")
    return {**msgspec.to_builtins(row), "servers": [_summarize(view) for view in site.servers]}


def _summarize(view: ServerView) -> Mapping[str, object]:
    report, state = view.report, view.report.state
    return {
        "name": report.name.server,
        "node": report.node,
        "last_contact": format_time(report.contact_s),
        "version": report.version,
        "revision": None if state is None else state.revision,
        "settings": view.standing,
        "reason": view.reason,
        "cas": None if state is None else state.cas,
        "status": msgspec.to_builtins(report.status),
    }


def _list_facts(view: ServerView) -> Iterator[tuple[str, str]]:
    report = view.report
    if report.node:
        yield "Connected", f"to {report.node} since {format_time(report.connected_s)}"
    else:
        yield "Last contact", format_time(report.contact_s)
    yield "Version", report.version or "unknown"
    yield "Settings", format_standing(view) + (f": {view.reason}" if view.reason else "")
    if report.state is not None and report.state.cas is not None:
        yield "Trusted CAs", ", ".join(report.state.cas) or "those of its system"
    if report.status is not None:
        yield from _list_status_facts(report.status)
    elif report.unsent is not None:
        yield "Backlog", f"unknown; it was {counted(report.unsent, 'message')} at the last contact"


def _list_status_facts(status: SiteStatus) -> Iterator[tuple[str, str]]:
    if status.disk_total_bytes:
        yield "Disk free", f"{format_bytes(status.disk_free_bytes)} of {format_bytes(status.disk_total_bytes)}"
    unsent = counted(status.unsent, "message")
    yield "Backlog", unsent if status.is_counted else f"unknown; it is at least {unsent}"
    for backlog in status.backlogs:
        if backlog.unsent:
            yield "", f"{backlog.stream}: {backlog.unsent:,}, the oldest for {format_duration(backlog.age_s)}"
    yield "Problems", f"{status.problems_total:,}"
    for problem in status.problems:
        yield "", f"{problem.kind}: {problem.title}"


async def show_logs(client: Client, name: str, *, lines: int) -> Mapping[str, object]:
    response = await ask_settings(client, ReadSiteLog(name, lines))
    for line in response.list_log_lines():
        progress(line)
    return {"name": name, "logs": response.logs}
