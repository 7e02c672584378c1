"""The monitor role: wires the site, the link to the router and the web server, and nothing else."""

from __future__ import annotations

import asyncio
import os
import socket
from functools import partial
from ssl import SSLContext
from typing import Final

import uvicorn
from starlette.applications import Starlette

from services.monitor.cluster.pages import ClusterPages
from services.monitor.connections_loop import HttpConnection
from services.monitor.control_loop import serve_control
from services.monitor.dashboard.board_loop import Board
from services.monitor.fleet import Fleet
from services.monitor.metrics.page import Metrics
from services.monitor.router_loop import RouterConnection
from services.monitor.site import Site
from services.monitor.web_server_loop import WebServer
from services.monitor.why_loop import Why
from services.shared.config.options.node import Options
from services.shared.runtime.control import ControlChannel, Failed, Ready
from services.shared.runtime.https import build_tls_context
from services.shared.runtime.link_dialer import LinkDialer
from services.shared.runtime.node_usage import node_usage
from services.shared.runtime.role_plan import MONITORING_LISTENER, PROFILE_LISTENER, RolePlan
from services.shared.runtime.slices import let_others_go_first
from services.shared.telemetry.log import Level, Logger

BACKLOG_CONNECTIONS: Final = 4096
CONCURRENT_MAX: Final = 1024
"""Connections at a time; more are told to come again later."""
IDLE_S: Final = 75
CLOSING_S: Final = 1
NICENESS: Final = 5
"""Whoever looks at a node takes less time than its clients have."""


def run(plan: RolePlan) -> int:
    """Serves until told to stop; returns the exit code of the process."""
    channel = ControlChannel(plan.control) if plan.control is not None else None
    log = _log(plan, channel)
    os.nice(NICENESS)
    let_others_go_first()
    router = RouterConnection(LinkDialer(plan, log))
    try:
        apps = _apps(plan, router)
        https = plan.options.tls if plan.options.https_port else None
        secure = build_tls_context(https) if https is not None else None
    except (OSError, ValueError) as error:
        return _give_up(channel, log, f"Can't start monitoring: {error}")
    # Not asyncio.run, which would wait for requests that are under way: whoever stops a node wants it gone, and the
    # process ends with this function.
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    loop.run_until_complete(_serve(plan, channel, log, apps, secure, router))
    return 0


def _give_up(channel: ControlChannel | None, log: Logger, text: str) -> int:
    if channel is None:
        log.fatal(text)
    else:
        channel.send(Failed(text=text))
    return 1


def _apps(plan: RolePlan, router: RouterConnection) -> dict[str, uvicorn.Config]:
    """What is served, by listener."""
    apps = {}
    if MONITORING_LISTENER in plan.sockets:
        apps[MONITORING_LISTENER] = _config(_site(plan, router.fleet).app())
    if PROFILE_LISTENER in plan.sockets:
        # Only nodes with a profiling port need it.
        from services.monitor.profiling_port import ProfilingPort

        apps[PROFILE_LISTENER] = _config(ProfilingPort(router.link, server_id=lambda: router.fleet.own.id).app())
    return apps


def _site(plan: RolePlan, fleet: Fleet) -> Site:
    site = Site(fleet, configured_base_path=plan.options.http_base_path)
    metrics = Metrics(fleet, requests=site.requests, processes=partial(node_usage, plan.node_pid))
    site.add("/metrics", metrics.page)
    board, why = Board(fleet), Why(fleet)
    site.add("/ui", board.page)
    site.add("/ui/data", board.data)
    site.add("/why/permission", why.permission)
    site.add("/why/delivery", why.delivery)
    cluster = ClusterPages(fleet)
    site.add("/safe-to-stop", cluster.safe_to_stop)
    site.add("/why/quorum", cluster.why_quorum)
    site.add("/why/stall", cluster.why_stall)
    return site


def _config(app: Starlette) -> uvicorn.Config:
    config = uvicorn.Config(
        app, http=HttpConnection, ws="none", loop="asyncio", lifespan="off", log_config=None, access_log=False,
        server_header=False, proxy_headers=False, backlog=BACKLOG_CONNECTIONS, limit_concurrency=CONCURRENT_MAX,
        timeout_keep_alive=IDLE_S, timeout_graceful_shutdown=CLOSING_S,
    )  # fmt: skip
    config.load()
    return config


async def _serve(
    plan: RolePlan, channel: ControlChannel | None, log: Logger, apps: dict[str, uvicorn.Config],
    secure: SSLContext | None, router: RouterConnection,
) -> None:  # fmt: skip
    starting = set(apps)

    def started(name: str) -> None:
        starting.discard(name)
        if not starting and channel is not None:
            channel.send(Ready())

    servers = {
        name: WebServer(app, secure=secure if name == MONITORING_LISTENER else None, on_start=partial(started, name))
        for name, app in apps.items()
    }
    tasks = [
        asyncio.create_task(server.serve(sockets=[socket.socket(fileno=os.dup(plan.sockets[name]))]))
        for name, server in servers.items()
    ]
    if plan.is_separate:
        tasks.append(asyncio.create_task(router.keep_open()))
    if channel is not None:
        tasks.append(
            asyncio.create_task(serve_control(channel, partial(_follow, servers.get(MONITORING_LISTENER), log)))
        )
    ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in ended:
        task.result()  # raises what ended it


def _follow(server: WebServer | None, log: Logger, options: Options) -> None:
    log.debugs, log.traces = options.log.debug, options.log.trace
    if server is None or server.secure is None or options.tls is None:
        return
    try:
        server.secure = build_tls_context(options.tls)
    except (OSError, ValueError) as error:
        log.error(f"The certificates of the monitoring port stay as they were: {error}")


def _log(plan: RolePlan, channel: ControlChannel | None) -> Logger:
    def emit(level: Level, text: str) -> None:
        if channel is not None:
            channel.send_log(level, text)
        else:
            os.write(2, f"[{plan.node_pid}] [{level}] {text}\n".encode(errors="replace"))

    return Logger(emit, debug=plan.options.log.debug, trace=plan.options.log.trace)
