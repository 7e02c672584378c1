"""Entry point of the http_api role: wires up the site, the web server and the control channel."""

from __future__ import annotations

import asyncio
import gc
import socket
from functools import partial
from typing import Final

import uvloop

from natsfleet.http_api.access.gate import Gate
from natsfleet.http_api.site import Site
from natsfleet.http_api.web.connection import ApiConnection
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.net.https import ServerContexts
from natsfleet.shared.net.web_server import WebServer, configure_uvicorn
from natsfleet.shared.process.asyncio_control import serve_control
from natsfleet.shared.process.control import ControlChannel, Failed, Ready, create_logger
from natsfleet.shared.process.role_plan import HTTP_API_LISTENER, RolePlan
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import Logger

FINISH_S: Final = 0.5
"""How long a stop waits for the requests that are running."""
_FINISH_POLL_S: Final = 0.01
_COLLECTION_THRESHOLD: Final = 10_000
"""The objects of concurrent requests would exceed the default, and start collections that find nothing."""


def run(plan: RolePlan) -> int:
    """Serve until the supervisor stops the role, and return the exit code."""
    assert plan.control is not None, "a role receives its plan over that channel"
    channel = ControlChannel(plan.control, plan.options)
    try:
        tls = _build_contexts(plan.options)
    except (OSError, ValueError) as error:
        channel.send(Failed(text=f"Can't start the HTTP API: {error}"))
        return 1
    gc.set_threshold(_COLLECTION_THRESHOLD)
    # The process exits when this function returns, so the loop needs no cleanup.
    loop = uvloop.new_event_loop()
    asyncio.set_event_loop(loop)
    loop.run_until_complete(_serve(plan, channel, create_logger(plan, channel), tls))
    channel.finish()
    return 0


def _build_contexts(options: Options) -> ServerContexts | None:
    tls = options.fleet.http_api.tls if options.fleet.http_api else None
    return None if tls is None else ServerContexts(tls, verify=tls.verify)


async def _serve(plan: RolePlan, channel: ControlChannel, log: Logger, tls: ServerContexts | None) -> None:
    gate = Gate(plan.options, LinkDialer(plan, log), log)
    site = Site(gate, on_internal_error=partial(report_internal_error, log, "an HTTP API request"))
    config = configure_uvicorn(site, protocol=ApiConnection)
    server = WebServer(config, tls=tls, on_start=lambda: channel.send(Ready()))
    current = plan.options

    def reload(options: Options) -> None:
        nonlocal current
        log.debug_enabled = options.log.debug
        log.trace_enabled = options.log.trace
        gate.reload(options)
        if options.fleet.http_api != current.fleet.http_api:
            _reload_certificates(server, options, log)
        current = options

    listener = socket.socket(fileno=plan.sockets[HTTP_API_LISTENER])
    serving = asyncio.create_task(server.serve(sockets=[listener]))
    control = asyncio.create_task(serve_control(channel, reload, on_lame_duck=server.stop_accepting))
    done, _ = await asyncio.wait([serving, control], return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()
    server.stop_accepting()
    deadline_s = asyncio.get_running_loop().time() + FINISH_S
    while site.requests and asyncio.get_running_loop().time() < deadline_s:
        await asyncio.sleep(_FINISH_POLL_S)


def _reload_certificates(server: WebServer, options: Options, log: Logger) -> None:
    """The CA that has admitted an open connection may be gone, so each ends after its current response."""
    if server.tls is None:
        return
    try:
        server.tls = _build_contexts(options)
    except (OSError, ValueError) as error:
        log.error(f"Failed to reload the HTTP API's TLS certificates, keeping the current ones: {error}")
        return
    server.retire_connections()
