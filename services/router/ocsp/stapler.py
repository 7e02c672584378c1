"""Keeps a current OCSP response for one of this server's certificates."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from typing import Final

import trio

from natsfleet.router.ocsp.responders import Responders
from natsfleet.router.ocsp.responses import ChainLink, OcspError, Response
from natsfleet.router.ocsp.settings import StapleSettings
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.telemetry.boundary import DESCRIPTION, report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.times import format_go_duration, rfc3339

REQUEST_TIMEOUT_NS: Final = 30 * SECOND
REFRESH_MIN_NS: Final = SECOND
REFRESH_MAX_NS: Final = 24 * 3600 * SECOND
RETRY_NS: Final = 120 * SECOND
"""The delay between attempts without a current response, unless a handshake needs one sooner."""


class Stapler:
    """Refreshes the response after half of its remaining validity. `on_revoked` must stop the server."""

    def __init__(
        self, settings: StapleSettings, *, responders: Responders, on_revoked: Callable[[str], None], log: Logger
    ) -> None:
        self._settings = settings
        self._link = ChainLink(settings.leaf, issuer=settings.issuer)
        self._responders = responders
        self._on_revoked = on_revoked
        self._log = log
        self._path = settings.directory and os.path.join(settings.directory, sha256(settings.leaf).hexdigest())
        self._response = self._read_stored()
        self._failure = ""
        self._wanted = trio.Event()
        self._attempted = trio.Event()
        self._scope = trio.CancelScope()

    async def current(self) -> Response:
        """Return a current response, after one more attempt if there is none. Raise OcspError if that fails."""
        if self._usable() is None:
            self._wanted.set()
            await self._attempted.wait()
        if (response := self._usable()) is None:
            raise OcspError(f"bad OCSP status update for certificate at '{self._settings.cert_file}': {self._failure}")
        return response

    async def run(self) -> None:
        """Refresh the response until `stop` is called."""
        with self._scope:
            if self._response is not None:
                self._report(self._response, "Found OCSP status for {} certificate at '{}'")
                await self._wait()
            while True:
                await self._refresh()
                self._attempted.set()
                self._attempted, self._wanted = trio.Event(), trio.Event()
                await self._wait()
        self._failure = "the configuration was reloaded"
        self._attempted.set()

    def stop(self) -> None:
        self._scope.cancel()

    def _usable(self) -> Response | None:
        return self._response if self._response is not None and self._is_current(self._response) else None

    def _delay_ns(self) -> int:
        response = self._usable()
        if response is None:
            return RETRY_NS
        if response.next_update_ns is None:
            return REFRESH_MAX_NS
        return min(max((response.next_update_ns - WALL_CLOCK.login_time_ns()) // 2, REFRESH_MIN_NS), REFRESH_MAX_NS)

    async def _wait(self) -> None:
        with trio.move_on_after(self._delay_ns() / 1e9):
            await trio.sleep(REFRESH_MIN_NS / 1e9)
            await self._wanted.wait()

    async def _refresh(self) -> None:
        settings, previous = self._settings, self._response
        try:
            self._response = response = await self._fetch()
        except OcspError as error:
            self._failure, delay = str(error), format_go_duration(self._delay_ns())
            self._log.error(
                f"Bad OCSP status update for certificate '{settings.cert_file}': {error}, trying again in {delay}"
            )
            return
        except Exception as error:
            report_internal_error(self._log, "the update of an OCSP staple", error)
            self._failure = DESCRIPTION
            return
        await self._store(response)
        if previous is None:
            self._report(response, "Found OCSP status for {} certificate at '{}'")
            return
        self._report(response, "Received OCSP status for {} certificate '{}'")
        if settings.is_required and previous.status == "good" and response.status != "good":
            self._on_revoked(f"Stopping, because the OCSP status of '{settings.cert_file}' is {response.status}")

    def _report(self, response: Response, template: str) -> None:
        text = f"{template.format(self._settings.kind, self._settings.cert_file)}: {response.status}"
        if response.status != "good":
            self._log.error(text)
            return
        update = "not set" if response.next_update_ns is None else rfc3339(response.next_update_ns)
        self._log.info(f"{text}, next update {update}, checking again in {format_go_duration(self._delay_ns())}")

    async def _fetch(self) -> Response:
        failures: list[str] = []
        for url in self._settings.urls or self._link.responders:
            for method in ("POST", "GET"):
                try:
                    request = self._link.request()
                    der = await self._responders.ask(url, request, method=method, timeout_ns=REQUEST_TIMEOUT_NS)
                    return self._verify(der)
                except OcspError as error:
                    failures.append(str(error))
        raise OcspError(f"exhausted ocsp servers: {'; '.join(failures)}" if failures else "no available ocsp servers")

    def _verify(self, der: bytes) -> Response:
        response = self._link.verify(der, now_ns=WALL_CLOCK.login_time_ns())
        if not self._is_current(response):
            start, now = rfc3339(response.this_update_ns), rfc3339(WALL_CLOCK.login_time_ns())
            end = "further notice" if response.next_update_ns is None else rfc3339(response.next_update_ns)
            raise OcspError(f"the response is valid from {start} until {end}, and this server's time is {now}")
        return response

    def _is_current(self, response: Response) -> bool:
        now_ns = WALL_CLOCK.login_time_ns()
        start_ns = response.this_update_ns - self._settings.clock_skew_ns
        return start_ns <= now_ns <= (response.next_update_ns or now_ns)

    def _read_stored(self) -> Response | None:
        with suppress(OSError, OcspError), open(self._path, "rb") as file:
            return self._verify(file.read())
        return None

    async def _store(self, response: Response) -> None:
        def write() -> None:
            os.makedirs(self._settings.directory, mode=0o700, exist_ok=True)
            write_atomically(self._path, response.der)

        if self._path and self._settings.is_stored:
            try:
                await trio.to_thread.run_sync(write)
            except OSError as error:
                self._log.warn(f"Failed to store the OCSP status of '{self._settings.cert_file}': {error}")
