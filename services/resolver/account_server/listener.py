"""Runs the account server's web server in a thread, because uvicorn needs asyncio."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Collection
from functools import partial

import trio

from natsfleet.resolver.account_server.accounts import AccountService
from natsfleet.resolver.account_server.site import Site, TrioCalls
from natsfleet.shared.config.options.operators import AccountServerOptions
from natsfleet.shared.net.https import ServerContexts
from natsfleet.shared.net.web_server import WebServer, build_uvicorn_config
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import Logger


class AccountServer:
    """Serves the listening socket `fd`. Create it in the trio thread.

    The constructor and `reload` raise OSError or ValueError if the TLS files are unusable.
    """

    def __init__(
        self,
        accounts: AccountService,
        options: AccountServerOptions,
        *,
        fd: int,
        operator_jwt: str,
        allowed_origins: Collection[str],
        log: Logger,
    ) -> None:
        self._fd = fd
        self._calls = TrioCalls()
        self._site = Site(accounts, self._calls, operator_jwt=operator_jwt, read_only=options.read_only)

        def report(error: Exception) -> None:
            self._calls.call_soon(partial(report_internal_error, log, "an account server request", error))

        config = build_uvicorn_config(self._site.build_app(), allowed_origins=allowed_origins, on_internal_error=report)
        self._server = WebServer(config, tls=_build_contexts(options), on_start=lambda: None)

    async def serve(self) -> None:
        """Serve until cancelled. The thread ends with the process."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._calls.serve)
            await trio.to_thread.run_sync(self._run_asyncio, thread_name="account-server", abandon_on_cancel=True)

    def reload(self, options: AccountServerOptions, *, operator_jwt: str) -> None:
        """Apply `read_only` and a renewed operator to all requests, and the TLS settings to new connections."""
        self._site.operator_jwt = operator_jwt
        self._site.read_only = options.read_only
        self._server.tls = _build_contexts(options)

    def _run_asyncio(self) -> None:
        asyncio.run(self._server.serve(sockets=[socket.socket(fileno=self._fd)]))


def _build_contexts(options: AccountServerOptions) -> ServerContexts | None:
    return None if options.tls is None else ServerContexts(options.tls, verify=options.tls.verify)
