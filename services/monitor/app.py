"""Entry point of the monitor role: wires up the site, the router link, the web server and the control channel."""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import suppress
from functools import partial
from typing import Final

import uvicorn

from natsfleet.monitor.cluster.endpoints import safe_to_stop, why_quorum, why_stall
from natsfleet.monitor.explain import why_delivery, why_permission
from natsfleet.monitor.metrics.endpoint import MetricsEndpoint
from natsfleet.monitor.on_demand import OnDemand
from natsfleet.monitor.system.client import ServerQueryClient
from natsfleet.monitor.system.router_connection import RouterConnection
from natsfleet.monitor.web.site import Site
from natsfleet.shared.config.options.node import Options, OtlpOptions
from natsfleet.shared.linux.process import schedule_batch
from natsfleet.shared.linux.usage import node_usage
from natsfleet.shared.net.certificate_time import hear_https_time
from natsfleet.shared.net.https import ServerContexts
from natsfleet.shared.net.web_server import WebServer, build_uvicorn_config
from natsfleet.shared.process.asyncio_control import serve_control
from natsfleet.shared.process.control import (
    ControlChannel,
    Failed,
    Ready,
    create_logger,
)
from natsfleet.shared.process.role_plan import MONITORING_LISTENER, PROFILE_LISTENER, RolePlan
from natsfleet.shared.process.usage_reports import report_usage
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.telemetry.boundary import Boundary, report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.internal_subjects import CLUSTER_TIME, ROLE_USAGE, TRACES

NICENESS: Final = 5
"""Monitoring runs at a lower CPU priority than client traffic."""


def run(plan: RolePlan) -> int:
    """Serve until the supervisor stops the role, and return the exit code."""
    assert plan.control is not None, "a role receives its plan over that channel"
    channel = ControlChannel(plan.control, plan.options)
    log = create_logger(plan, channel)
    os.nice(NICENESS)
    schedule_batch()
    router = RouterConnection(LinkDialer(plan, log))
    try:
        has_port = MONITORING_LISTENER in plan.sockets
        console = OnDemand(plan, router.servers, router.record_history(), log) if has_port else None
        apps = _build_apps(plan, router, console, log)
        https = plan.options.tls if plan.options.https_port else None
        tls = ServerContexts(https) if https is not None else None
    except (OSError, ValueError) as error:
        channel.send(Failed(text=f"Can't start monitoring: {error}"))
        return 1
    # asyncio.run would delay shutdown by waiting for in-flight requests. No cleanup is needed: the process exits when
    # this function returns.
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    loop.run_until_complete(_serve(plan, channel, log, apps, tls, router, console))
    channel.finish()
    return 0


def _build_apps(
    plan: RolePlan, router: RouterConnection, console: OnDemand | None, log: Logger
) -> dict[str, uvicorn.Config]:
    """Return the web applications, keyed by listener name."""
    apps: dict[str, uvicorn.Config] = {}
    configure = partial(
        build_uvicorn_config,
        allowed_origins=plan.options.fleet.console.allowed_origins,
        on_internal_error=partial(report_internal_error, log, "a monitoring request"),
    )
    if console is not None:
        apps[MONITORING_LISTENER] = configure(_build_site(plan, router.servers, console, log).build_app())
    if PROFILE_LISTENER in plan.sockets:
        # Imported lazily: only needed with a profiling port.
        from natsfleet.monitor.web.pprof import PprofSite

        profiles = PprofSite(router.link, server_id=lambda: router.servers.local.id)
        apps[PROFILE_LISTENER] = configure(profiles.build_app())
    return apps


def _build_site(plan: RolePlan, servers: ServerQueryClient, console: OnDemand, log: Logger) -> Site:
    guard = console.check_login if plan.options.fleet.console.require_login else None
    site = Site(servers, configured_base_path=plan.options.http_base_path, guard=guard)
    metrics = MetricsEndpoint(servers, requests=site.requests, processes=partial(node_usage, plan.node_pid))
    log.on_internal_error = metrics.count_internal_error
    site.add_route("/metrics", metrics.serve)
    console.add_routes(site)
    site.add_route("/why/permission", partial(why_permission, servers))
    site.add_route("/why/delivery", partial(why_delivery, servers))
    site.add_route("/safe-to-stop", partial(safe_to_stop, servers))
    site.add_route("/why/quorum", partial(why_quorum, servers))
    site.add_route("/why/stall", partial(why_stall, servers))
    return site


async def _serve(
    plan: RolePlan,
    channel: ControlChannel,
    log: Logger,
    apps: dict[str, uvicorn.Config],
    tls: ServerContexts | None,
    router: RouterConnection,
    console: OnDemand | None,
) -> None:
    starting = set(apps)

    def on_started(name: str) -> None:
        starting.discard(name)
        if not starting:
            channel.send(Ready())

    servers = {
        name: WebServer(app, tls=tls if name == MONITORING_LISTENER else None, on_start=partial(on_started, name))
        for name, app in apps.items()
    }
    tasks = [
        asyncio.create_task(server.serve(sockets=[socket.socket(fileno=os.dup(plan.sockets[name]))]))
        for name, server in servers.items()
    ]
    otlp = plan.options.fleet.otlp
    exports = [asyncio.create_task(_export_spans(otlp, router, log))] if otlp is not None else []
    if not servers:
        channel.send(Ready())
    if plan.is_separate or MONITORING_LISTENER in apps or otlp is not None:
        tasks.append(asyncio.create_task(router.keep_connected()))
    if plan.is_separate:
        publish = partial(router.link.publish_if_connected, ROLE_USAGE)
        tasks.append(asyncio.create_task(report_usage(plan.role, plan.node_pid, publish, asyncio.sleep)))
    on_reload = partial(_apply_reload, servers.get(MONITORING_LISTENER), console, log)
    tasks.append(asyncio.create_task(serve_control(channel, on_reload)))
    done, _ = await asyncio.wait(tasks + exports, return_when=asyncio.FIRST_COMPLETED)
    for task in exports:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
    for task in done:
        task.result()  # re-raise the task's exception


async def _export_spans(options: OtlpOptions, router: RouterConnection, log: Logger) -> None:
    """Subscribe before the link opens, and then log the SDK's warnings, which come from another thread.

    When it is cancelled, it sends the spans that are still queued.
    """
    from natsfleet.monitor.spans import SpanExporter  # Lazy import: large library.

    exporter = SpanExporter(options, server_name=router.servers.local.name)

    def export(payload: bytes) -> None:
        with Boundary(log, "the export of a trace"):
            exporter.export(payload)

    def warn(text: str) -> None:
        if text:
            log.warn(f"Cannot export all spans to {options.endpoint}: {text}")

    router.link.subscribe(TRACES, export)
    router.link.subscribe(CLUSTER_TIME, hear_https_time)
    try:
        while True:
            await asyncio.sleep(1)
            warn(exporter.warnings.take())
    finally:
        warn(exporter.stop())


def _apply_reload(server: WebServer | None, console: OnDemand | None, log: Logger, options: Options) -> None:
    if console is not None:
        console.on_reload(options)
    log.debug_enabled, log.trace_enabled = options.log.debug, options.log.trace
    if server is None or server.tls is None or options.tls is None:
        return
    try:
        server.tls = ServerContexts(options.tls)
    except (OSError, ValueError) as error:
        log.error(f"Failed to reload the monitoring port's TLS certificates, keeping the current ones: {error}")
