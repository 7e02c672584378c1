"""Checks and stores the start and the progress of a rollout. `natsfleet edge rollout` decides on each step."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final

import trio
from msgspec.structs import replace

from natsfleet.router.edge.admin import EnrolmentError
from natsfleet.router.edge.settings.plan import Plan
from natsfleet.router.edge.settings.plan_reader import PlanReader
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.settings_policy import check_settings
from natsfleet.shared.config.urls import parse_leaf_url
from natsfleet.shared.system.site_settings import (
    TEXT_BYTES_MAX,
    Layer,
    Progress,
    Rollout,
    ServerReport,
    StartRollout,
    UpdateRollout,
    format_scope,
)
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.site_settings import SettingsText

URLS_MAX: Final = 64
LOST_REVISIONS_MARGIN: Final = 1000
"""A site that is away when the hub loses its stream may have a higher revision than the others."""
_CHANGED: Final = "another command has changed the rollout; `natsfleet edge rollout status` shows it"


async def start_rollout(
    request: StartRollout,
    plans: PlanReader,
    options: Options,
    *,
    list_reports: Callable[[], Awaitable[list[ServerReport]]],
) -> None:
    """Raise EnrolmentError or StoreError. The same change as that of a running rollout leaves it as it is."""
    plan, store = await plans.read(), await plans.open_store()
    scope, latest = format_scope(group=request.group, site=request.site), plan.rollout
    groups = _order_groups(request, plan, options)
    previous = plan.find_layer(scope)
    lost_revision = _estimate_lost_revision(await list_reports()) if latest is None else latest.lost_revision
    layer = Layer(
        scope=scope,
        revision=lost_revision + 1 if latest is None else latest.layer.revision + 1,
        text=previous.text if request.text is None else request.text,
        urls=previous.urls if request.urls is None else _complete_urls(request.urls, options),
    )
    await _check_text(layer)
    if latest is not None and latest.progress.state != "complete":
        is_running = latest.progress.state == "running" and not latest.progress.is_rollback
        if is_running and replace(layer, revision=latest.layer.revision) == latest.layer:
            return
        raise EnrolmentError(
            f"the rollout of revision {latest.layer.revision} is not complete; "
            "end it with `natsfleet edge rollout resume` or `natsfleet edge rollout rollback`"
        )
    rollout = Rollout(
        layer=layer,
        previous=previous,
        groups=groups,
        parallel=request.parallel,
        confirm_s=request.confirm_s,
        started_s=time.time(),
        progress=Progress(attempt=1 if latest is None else latest.progress.attempt + 1),
        lost_revision=lost_revision,
    )
    await store.create()
    if latest is not None and not await store.keep_layer(latest.goal, rollout_seq=plan.seq):
        raise EnrolmentError(_CHANGED)
    if not await store.replace_rollout(rollout, seq=plan.seq):
        raise EnrolmentError(_CHANGED)


async def update_rollout(request: UpdateRollout, plans: PlanReader) -> None:
    """Raise EnrolmentError or StoreError."""
    store = await plans.open_store()
    rollout, seq = await store.read_rollout()
    if rollout is None or seq != request.seq:
        raise EnrolmentError(_CHANGED)
    if not await store.replace_rollout(replace(rollout, progress=request.progress), seq=seq):
        raise EnrolmentError(_CHANGED)


def _estimate_lost_revision(reports: list[ServerReport]) -> int:
    """Before the first rollout, a site has a revision only if the hub has lost its stream."""
    highest = max((report.state.revision for report in reports if report.state is not None), default=0)
    return highest + LOST_REVISIONS_MARGIN if highest else 0


def _order_groups(request: StartRollout, plan: Plan, options: Options) -> list[str]:
    """A group that has left the edge block can still have its settings removed."""
    known = [] if options.fleet.edge is None else list(options.fleet.edge.groups)
    named = list(request.order)
    if request.group and not plan.find_layer(format_scope(group=request.group)).revision:
        named.append(request.group)
    for group in named:
        if group not in known:
            listed = ", ".join(known) or "none"
            raise EnrolmentError(f"the edge block has no group {quote(group)}; its groups are: {listed}")
    return list(dict.fromkeys([*request.order, *known]))


def _complete_urls(addresses: list[str], options: Options) -> list[str]:
    has_tls = options.leafnodes is not None and options.leafnodes.tls is not None
    urls = [each if "://" in each else f"{'tls' if has_tls else 'nats'}://{each}" for each in addresses]
    try:
        parsed = [parse_leaf_url(url) for url in urls]
    except ValueError as error:
        raise EnrolmentError(str(error)) from None
    if len(urls) > URLS_MAX or any("@" in url for url in urls):
        raise EnrolmentError(f"give --hub up to {URLS_MAX} addresses, without credentials")
    if any(" " in url.host for url in parsed):
        raise EnrolmentError("separate the addresses of --hub with commas")
    if len({url.websocket for url in parsed}) > 1:
        raise EnrolmentError("a site cannot dial both WebSocket URLs and leafnode ports")
    return urls


async def _check_text(layer: Layer) -> None:
    if len(layer.text.encode()) > TEXT_BYTES_MAX:
        raise EnrolmentError(f"the settings of {layer.scope} exceed {TEXT_BYTES_MAX >> 10} KiB")
    try:
        await trio.to_thread.run_sync(check_settings, SettingsText(layer.scope, layer.text))
    except ConfigError as error:
        raise EnrolmentError(str(error).strip()) from None
