"""`natsfleet edge rollout`: takes a change of settings through the sites.

The hub stores every step, so the command can end at any time, and continue at any node.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NoReturn

import trio
from msgspec.structs import replace

from natsfleet.shared.client.client import Client
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.system.site_settings import (
    ALL_SITES,
    ListServers,
    Progress,
    ReadLayer,
    Rollout,
    SettingsResponse,
    StartRollout,
    UpdateRollout,
    format_names,
)
from natsfleet.shared.wire.plurals import counted
from natsfleet.tools.command import progress
from natsfleet.tools.edge.hub import read_records
from natsfleet.tools.edge.overview import Site, join_sites
from natsfleet.tools.edge.rollout_order import Outcome, choose_batch, judge_released
from natsfleet.tools.edge.settings_client import ask_settings

POLL_S: Final = 0.25
RETURN_MARGIN_S: Final = 60
"""What a site may take beyond its time to confirm: for two restarts, and to reconnect with its earlier settings."""

_MEANINGS: Final = {
    "done": "Done",
    "trying": "Trying",
    "waiting": "Not yet changed",
    "offline": "Offline, and change when they connect after the rollout is complete",
    "postponed": "Change when their disks have room",
    "refused": "Refused",
    "reverted": "Reverted",
    "unable": "Unable to take settings",
}


class _Driver:
    """Holds the rollout as the hub has last stored it. Methods raise CommandError."""

    def __init__(self, client: Client, response: SettingsResponse) -> None:
        if response.rollout is None:
            raise CommandError("no rollout has been started")
        self._client = client
        self.rollout = response.rollout
        self._seq = response.seq

    async def update(self, new: Progress) -> None:
        response = await ask_settings(self._client, UpdateRollout(seq=self._seq, progress=new))
        if response.rollout is None or response.rollout.progress != new:
            raise CommandError("another command has changed the rollout")
        self.rollout, self._seq = response.rollout, response.seq

    async def run(self) -> Mapping[str, object]:
        progress(f"{_describe(self.rollout)}.")
        group = None
        while True:
            if self.rollout.progress.released:
                await self._await_released()
            batch = choose_batch(self.rollout, (await self._list_connected([])).servers)
            if batch is None:
                break
            if batch.group != group:
                group = batch.group
                progress(f"Group {group}:" if group else "Sites without a group:")
            await self.update(replace(self.rollout.progress, released=batch.servers))
        await self.update(replace(self.rollout.progress, state="complete", released=[]))
        return await show_rollout(self._client)

    async def _list_connected(self, sites: list[str]) -> SettingsResponse:
        response = await ask_settings(self._client, ListServers(sites=sites, only_connected=True))
        if response.seq != self._seq:
            raise CommandError("another command has changed the rollout")
        return response

    async def _await_released(self) -> None:
        limit_s = self.rollout.confirm_s + RETURN_MARGIN_S
        deadline_s = time.monotonic() + limit_s
        sites = [name.site for name in self.rollout.progress.released]
        shown = set[str]()
        while True:
            outcome = judge_released(self.rollout, (await self._list_connected(sites)).servers)
            for line in _list_lines(outcome):
                if line not in shown:
                    shown.add(line)
                    progress(line)
            if outcome.failed:
                view = outcome.failed[0]
                await self._stop(f"{view.report.name} has {view.standing} the settings: {view.reason}")
            if not outcome.waiting:
                return
            if time.monotonic() > deadline_s:
                await self._stop(f"{format_names(outcome.waiting)} did not report back within {limit_s} s")
            await trio.sleep(POLL_S)

    async def _stop(self, reason: str) -> NoReturn:
        await self.update(replace(self.rollout.progress, state="stopped", released=[], reason=reason))
        result = await show_rollout(self._client)
        ways = "`natsfleet edge rollout resume` tries again, with --skip for the sites to leave out"
        if not self.rollout.progress.is_rollback:
            ways += ", and `natsfleet edge rollout rollback` undoes the change"
        raise CommandError(f"stopped, because {reason}. {ways}", result=result)


def _list_lines(outcome: Outcome) -> list[str]:
    lines = [f"  {name} confirmed" for name in outcome.confirmed]
    lines += [f"  {view.report.name} {view.standing}: {view.reason}" for view in (*outcome.postponed, *outcome.failed)]
    return lines


def _describe(rollout: Rollout) -> str:
    what = "Rollback" if rollout.progress.is_rollback else "Rollout"
    return f"{what} of revision {rollout.layer.revision} for {rollout.layer.scope}"


async def _check_sites(client: Client, names: Sequence[str]) -> None:
    if names and (unknown := set(names) - {record.name for record in (await read_records(client))[0]}):
        raise CommandError(f"there is no site {format_names(unknown)}; `natsfleet edge list` shows all")


async def start(client: Client, request: StartRollout, *, skipped: Sequence[str]) -> Mapping[str, object]:
    await _check_sites(client, [*skipped, request.site] if request.site else skipped)
    driver = _Driver(client, await ask_settings(client, request))
    if skipped:
        await driver.update(replace(driver.rollout.progress, skipped=sorted(skipped)))
    return await driver.run()


async def resume(client: Client, *, skipped: Sequence[str], rolls_back: bool) -> Mapping[str, object]:
    """Continue the latest rollout, or undo it. The sites that have failed try again, unless they are `skipped`."""
    await _check_sites(client, skipped)
    driver = _Driver(client, await ask_settings(client, ReadLayer(ALL_SITES)))
    old = driver.rollout.progress
    is_rollback = rolls_back or old.is_rollback
    if old.state == "running" and is_rollback == old.is_rollback:
        # The command was interrupted, so what the released servers have done since then still counts.
        released = [name for name in old.released if name.site not in skipped]
        await driver.update(replace(old, released=released, skipped=sorted({*old.skipped, *skipped})))
    else:
        await driver.update(Progress(attempt=old.attempt + 1, is_rollback=is_rollback, skipped=sorted(skipped)))
    return await driver.run()


async def show_layer(client: Client, scope: str) -> Mapping[str, object]:
    """Print the text in a form that `start` takes again."""
    layer = (await ask_settings(client, ReadLayer(scope))).layer
    if layer is None:
        raise CommandError("the node's response has no settings")
    progress(layer.text.removesuffix("\n"))
    if layer.urls:
        progress(f"# --hub {','.join(layer.urls)}")
    return {"scope": scope, "revision": layer.revision, "text": layer.text, "hub": layer.urls}


async def show_rollout(client: Client) -> Mapping[str, object]:
    records, _ = await read_records(client)
    response = await ask_settings(client, ListServers())
    if (rollout := response.rollout) is None:
        progress("No rollout has been started.")
        return {"state": "none"}
    sites = defaultdict[str, list[str]](list)
    for site in join_sites(records, response.servers):
        if site.is_admitted and rollout.includes_site(group=site.record.group, site=site.record.name):
            sites[_classify(rollout, site)].append(site.record.name)
    reason = f", because {rollout.progress.reason}" if rollout.progress.reason else ""
    progress(f"{_describe(rollout)} is {rollout.progress.state}{reason}.")
    for kind, meaning in _MEANINGS.items():
        if names := sites.get(kind):
            progress(f"  {meaning}: {counted(len(names), 'site') if kind == 'done' else format_names(names)}")
    return {
        "state": rollout.progress.state,
        "revision": rollout.layer.revision,
        "scope": rollout.layer.scope,
        "is_rollback": rollout.progress.is_rollback,
        "reason": rollout.progress.reason,
        "sites": dict(sites),
    }


def _classify(rollout: Rollout, site: Site) -> str:
    """Return a key of `_MEANINGS`."""
    behind = [view for view in site.servers if not rollout.has_reached(view.report.state)]
    if site.has_all_reports and not behind:
        return "done"
    if site.standing in _MEANINGS:
        return site.standing
    return "waiting" if any(view.report.node for view in behind) else "offline"
