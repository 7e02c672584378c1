"""Checks the revocation status of a peer's certificates with their responders (`ocsp_peer`)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import trio

from natsfleet.router.ocsp.cache import ResponseCache
from natsfleet.router.ocsp.responders import Responders
from natsfleet.router.ocsp.responses import ChainLink, DelegationError, OcspError, Response
from natsfleet.shared.config.options.tls import OcspPeerOptions
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.telemetry.log import Logger


class Finding(NamedTuple):
    """Why a link is rejected, or an empty string. `until_ns` is when the response expires, or None without a valid one."""

    reason: str
    until_ns: int | None = None


class _Request:
    """A request in progress, shared by all handshakes with the same certificate."""

    def __init__(self) -> None:
        self.done = trio.Event()
        self.outcome: bytes | str = "the request was cancelled"
        """The response, or why there is none."""


class PeerChecker:
    """Decides on one link of a chain at a time. Log lines and reasons are those of nats-server."""

    def __init__(self, cache: ResponseCache, *, responders: Responders, log: Logger) -> None:
        self.cache = cache
        self._responders = responders
        self._log = log
        self._requests: dict[str, _Request] = {}

    async def check(self, link: ChainLink, options: OcspPeerOptions, *, urls: Sequence[str]) -> Finding:
        """Ask the cache, then the responders at `urls`."""
        finding = await self._find_problem(link, options, urls)
        if finding.reason and options.warn_only:
            self._log.warn(f"OCSP verify fail for [{link.info.subject}] but WarnOnly is true so allowing")
            return finding._replace(reason="")
        return finding

    async def _find_problem(self, link: ChainLink, options: OcspPeerOptions, urls: Sequence[str]) -> Finding:
        subject, cached = link.info.subject, self._cached(link)
        if cached is not None and cached.is_current(options, now_ns=WALL_CLOCK.login_time_ns()):
            self.cache.count(is_hit=True)
            return Finding(self._status_problem(cached, options, subject), cached.current_until_ns(options))
        self.cache.count(is_hit=False)
        self.cache.discard(link.info.fingerprint)
        der = await self._fetch_once(link, options, urls)
        if isinstance(der, str):
            self._log.warn(f"Attempt to obtain OCSP response from CA responder for [{subject}] failed: {der}")
            return Finding(self._unreachable_problem(cached, options, subject))
        try:
            response = link.verify(der, now_ns=WALL_CLOCK.login_time_ns())
        except DelegationError as error:
            self._log.warn(f"Invalid OCSP response delegation: {subject}: {error}")
            return Finding(f"Invalid OCSP response delegation: {subject}")
        except OcspError as error:
            self._log.error(f"Could not parse OCSP CA response for [{subject}]: {error}")
            return Finding("Failed OCSP response parse")
        if not response.is_current(options, now_ns=WALL_CLOCK.login_time_ns()):
            self._log.warn(f"New OCSP CA response obtained for [{subject}] but not current")
            return Finding("OCSP response not in effectivity window")
        self.cache.put(link.info, response, now_ns=WALL_CLOCK.login_time_ns())
        return Finding(self._status_problem(response, options, subject), response.current_until_ns(options))

    def _cached(self, link: ChainLink) -> Response | None:
        if (der := self.cache.get(link.info.fingerprint)) is not None:
            with suppress(OcspError):
                return link.verify(der, now_ns=WALL_CLOCK.login_time_ns())
        return None

    def _status_problem(self, response: Response, options: OcspPeerOptions, subject: str) -> str:
        if response.status == "good" or (response.status == "unknown" and options.unknown_is_good):
            return ""
        self._log.warn(f"OCSP verify fail for [{subject}] with CA status [{response.status}]")
        return f"Invalid OCSP response status: {response.status}"

    def _unreachable_problem(self, expired: Response | None, options: OcspPeerOptions, subject: str) -> str:
        if options.allow_when_ca_unreachable and not options.warn_only:
            text = f"Failed to obtain OCSP CA response for [{subject}] but AllowWhenCAUnreachable set"
            if expired is None or expired.status != "revoked":
                self._log.warn(f"{text}; no cached revocation so allowing")
                return ""
            self._log.warn(f"{text}; cached revocation exists so rejecting")
        return "Failed OCSP response fetch"

    async def _fetch_once(self, link: ChainLink, options: OcspPeerOptions, urls: Sequence[str]) -> bytes | str:
        fingerprint = link.info.fingerprint
        if (request := self._requests.get(fingerprint)) is not None:
            await request.done.wait()
            return request.outcome
        request = self._requests[fingerprint] = _Request()
        try:
            request.outcome = await self._fetch(link, options, urls)
        finally:
            del self._requests[fingerprint]
            request.done.set()
        return request.outcome

    async def _fetch(self, link: ChainLink, options: OcspPeerOptions, urls: Sequence[str]) -> bytes | str:
        failures: list[str] = []
        for url in urls:
            try:
                return await self._responders.ask(url, link.request(), method="GET", timeout_ns=options.timeout_ns)
            except OcspError as error:
                failures.append(str(error))
        return f"exhausted OCSP responders: {'; '.join(failures)}" if failures else "no available OCSP servers"
