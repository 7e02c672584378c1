"""Runs the staplers and the peer checks. Imported only when a configuration needs one of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, ClassVar, TypeAlias

import trio
from msgspec import Struct

from natsfleet.router.ocsp.cache import CacheEntry, CacheStatistics, ResponseCache, load_entries, save_changes
from natsfleet.router.ocsp.peers import Finding, PeerChecker
from natsfleet.router.ocsp.rechecks import RETRY_NS, Peer, Rechecks
from natsfleet.router.ocsp.responders import Responders
from natsfleet.router.ocsp.responses import ChainLink, OcspError, describe
from natsfleet.router.ocsp.settings import OcspSettings, StapleKey, StapleSettings
from natsfleet.router.ocsp.stapler import Stapler
from natsfleet.shared.config.options.tls import OcspCacheOptions, OcspPeerOptions, TlsOptions
from natsfleet.shared.engine.native import ForwardingEngine, TlsError, TlsServer, TlsSession
from natsfleet.shared.net.tls import LinkKind, TlsHandshakeError
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.untrusted_json import InvalidJsonError

if TYPE_CHECKING:
    from natsfleet.router.ocsp.responses import CertificateInfo


class LinkInvalid(Struct, frozen=True, kw_only=True):
    """One certificate in the peer's chain failed its check."""

    TYPE: ClassVar[str] = "io.nats.server.advisory.v1.ocsp_peer_link_invalid"
    SUBJECT: ClassVar[str] = "OCSP.PEER.LINK.INVALID"

    link: CertificateInfo
    peer: CertificateInfo
    reason: str


class PeerRejected(Struct, frozen=True, kw_only=True):
    """The connection was closed."""

    TYPE: ClassVar[str] = "io.nats.server.advisory.v1.ocsp_peer_reject"
    SUBJECT: ClassVar[str] = "OCSP.PEER.CONN.REJECT"

    kind: str
    peer: CertificateInfo
    reason: str


OcspEvent: TypeAlias = LinkInvalid | PeerRejected


class OcspChecks:
    """Owns the staplers and the cache, whose tasks run in `nursery`. `fail` stops the server."""

    def __init__(
        self,
        nursery: trio.Nursery,
        engine: ForwardingEngine,
        *,
        publish: Callable[[OcspEvent], None],
        fail: Callable[[str], None],
        log: Logger,
    ) -> None:
        self._nursery = nursery
        self._publish = publish
        self._fail = fail
        self._log = log
        self._responders = Responders()
        self._staples: dict[StapleKey, StapleSettings] = {}
        self._staplers: dict[StapleSettings, Stapler] = {}
        self._peers: PeerChecker | None = None
        self._peer_checks: Sequence[tuple[LinkKind, OcspPeerOptions]] = ()
        self._rechecks = Rechecks(engine, self._check_again, log)
        nursery.start_soon(self._rechecks.run, name="OCSP rechecks")
        self._saving = trio.CancelScope()
        # For inbound routes and gateways. This cache is never saved.
        self._servers = self._checker(OcspCacheOptions(preserve_revoked=True), {}, is_saved=False)

    def apply(self, settings: OcspSettings) -> None:
        """Start and stop staplers, and replace the cache if its options changed. Does not wait for a responder."""
        self._staples = dict(settings.staples)
        self._peer_checks = settings.peer_checks
        for staple in self._staplers.keys() - self._staples.values():
            self._staplers.pop(staple).stop()
        for staple in self._staples.values() - self._staplers.keys():
            self._log.info(f"OCSP Stapling enabled for {staple.kind} connections")
            stapler = Stapler(staple, responders=self._responders, on_revoked=self._fail, log=self._log)
            self._staplers[staple] = stapler
            self._nursery.start_soon(stapler.run, name="OCSP staple")
        if settings.cache != (self._peers and self._peers.cache.options):
            self._replace_cache(settings.cache)

    async def wait_for_staples(self) -> None:
        """Raise OcspError unless every certificate has a response, and a good one where that is required."""
        for staple, stapler in tuple(self._staplers.items()):
            status = (await stapler.current()).status
            if staple.is_required and status != "good":
                raise OcspError(f"found existing OCSP status for certificate at '{staple.cert_file}': {status}")

    def cache_statistics(self) -> CacheStatistics | None:
        cache = None if self._peers is None else self._peers.cache
        return None if cache is None or cache.options.kind == "none" else cache.statistics()

    # Handshakes.

    async def staple(self, kind: LinkKind, tls: TlsOptions, server: TlsServer) -> None:
        """Give `server` the current responses for its certificates. Raise TlsHandshakeError if one is missing."""
        for staple in self._stapled(kind, tls):
            try:
                if (stapler := self._staplers.get(staple)) is not None:
                    server.set_staple(staple.leaf, (await stapler.current()).der)
            except OcspError as error:
                raise TlsHandshakeError(str(error)) from error

    async def check_peer(self, kind: LinkKind, tls: TlsOptions, session: TlsSession, server: TlsServer | None) -> None:
        """Raise TlsHandshakeError if the peer is rejected. `server` is None for an outbound session."""
        staples = self._stapled(kind, tls) if kind in ("Router", "Gateway") else []
        if not staples and tls.ocsp_peer is None:
            return
        try:
            chain = server.verified_chain(session.peer_certificates_der) if server else session.server_chain_der
            if not chain and server and tls.verify_if_given:
                return  # the handshake would have failed if the client needed a certificate
            if not chain:
                raise OcspError(f"{kind} peer missing TLS verified chains")
            if staples and server is None:
                _check_staple(kind, chain, session.server_staple, own=staples[0])
            elif staples:
                await self._ask_about_server(kind, chain, own=staples[0])
            if tls.ocsp_peer is not None:
                await self._admit(Peer(tuple(chain), kind, tls.ocsp_peer, side="client" if server else "server"))
        except (OcspError, TlsError) as error:
            raise TlsHandshakeError(str(error)) from error

    def _stapled(self, kind: LinkKind, tls: TlsOptions) -> list[StapleSettings]:
        keys = (StapleKey(kind, files.cert_file) for files in tls.certificates)
        return [self._staples[key] for key in keys if key in self._staples]

    async def _ask_about_server(self, kind: LinkKind, chain: Sequence[bytes], *, own: StapleSettings) -> None:
        """Check an inbound route or gateway with its responder, because rustls cannot receive a client's staple."""
        link = _first_link(kind, chain)
        options = OcspPeerOptions(clock_skew_ns=own.clock_skew_ns)
        if reason := (await self._servers.check(link, options, urls=own.urls or link.responders)).reason:
            raise OcspError(f"{kind} peer not OCSP valid: {reason}")

    async def _admit(self, peer: Peer) -> None:
        """Raise OcspError unless the peer's whole chain passes."""
        findings = await self._check_chain(peer)
        for link, finding in findings:
            if finding.reason:
                raise OcspError(self._report_rejection(peer, link, finding))
        if findings:
            self._rechecks.add(peer, due_ns=_find_due_ns(findings))

    async def _check_again(self, peer: Peer) -> int | None:
        """Return when a connected peer is due again, or None to close it. A responder's outage closes nobody."""
        current = [options for kind, options in self._peer_checks if kind == peer.kind]
        if not current:  # A reload has turned the checks off.
            return WALL_CLOCK.login_time_ns() + RETRY_NS
        findings = await self._check_chain(peer if peer.options in current else peer._replace(options=current[0]))
        for link, finding in findings:
            if finding.reason and finding.until_ns is not None:
                verdict = self._report_rejection(peer, link, finding)
                self._log.warn(f"Closing the connections of [{describe(peer.chain[0]).subject}]: {verdict}")
                return None
        return _find_due_ns(findings)

    async def _check_chain(self, peer: Peer) -> list[tuple[ChainLink, Finding]]:
        """Check the certificates that name a responder, up to the first that is rejected."""
        checker = self._peers or self._servers  # A reload may have removed the cache during the handshake.
        findings = []
        for certificate, issuer in pairwise(peer.chain):
            link = ChainLink(certificate, issuer=issuer)
            if link.responders:
                findings.append((link, finding := await checker.check(link, peer.options, urls=link.responders)))
                if finding.reason:
                    break
        return findings

    def _report_rejection(self, peer: Peer, link: ChainLink, finding: Finding) -> str:
        """Publish the events, and return the verdict."""
        described, verdict = describe(peer.chain[0]), f"{peer.side} not OCSP valid"
        self._publish(LinkInvalid(link=link.info, peer=described, reason=finding.reason))
        self._publish(PeerRejected(kind=peer.kind, peer=described, reason=verdict))
        return verdict

    # The cache.

    def _checker(self, options: OcspCacheOptions, entries: dict[str, CacheEntry], *, is_saved: bool) -> PeerChecker:
        cache = ResponseCache(options, entries, is_saved=is_saved)
        return PeerChecker(cache, responders=self._responders, log=self._log)

    def _replace_cache(self, options: OcspCacheOptions | None) -> None:
        self._saving.cancel()
        previous, self._peers = self._peers, None
        if options is None:
            return
        entries: dict[str, CacheEntry] = {}
        if options.kind == "local":
            try:
                entries = load_entries(options.directory)
            except (OSError, InvalidJsonError) as error:
                self._log.warn(f"Unable to load OCSP peer cache: {error}")
            if previous is not None and previous.cache.options.directory == options.directory:
                entries |= previous.cache.entries()  # Its last changes are still being saved.
        self._peers, self._saving = self._checker(options, entries, is_saved=True), trio.CancelScope()
        self._nursery.start_soon(self._save_periodically, self._peers.cache, self._saving, name="OCSP cache")
        self._log.info(f"OCSP peer cache online, type [{options.kind}]")

    async def _save_periodically(self, cache: ResponseCache, scope: trio.CancelScope) -> None:
        try:
            with scope:
                while True:
                    await trio.sleep(cache.options.save_interval_ns / 1e9)
                    await self._save(cache)
        finally:
            await self._save(cache)

    async def _save(self, cache: ResponseCache) -> None:
        if changes := cache.take_changes():
            try:
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(save_changes, cache.options.directory, changes)
            except OSError as error:
                cache.restore_changes(changes)
                self._log.error(f"Unable to save OCSP peer cache: {error}")


def _find_due_ns(findings: Sequence[tuple[ChainLink, Finding]]) -> int:
    """Return when the first of a chain's responses expires."""
    return min(finding.until_ns or WALL_CLOCK.login_time_ns() + RETRY_NS for _, finding in findings)


def _first_link(kind: LinkKind, chain: Sequence[bytes]) -> ChainLink:
    if len(chain) < 2:
        raise OcspError(f"failed to get issuer certificate for {kind} peer")
    return ChainLink(chain[0], issuer=chain[1])


def _check_staple(kind: LinkKind, chain: Sequence[bytes], staple: bytes, *, own: StapleSettings) -> None:
    if not staple:
        raise OcspError(f"{kind} peer missing OCSP Staple")
    link, now_ns = _first_link(kind, chain), WALL_CLOCK.login_time_ns()
    try:
        response = link.verify(staple, now_ns=now_ns)
    except OcspError as error:
        raise OcspError(f"failed to parse OCSP response from {kind} peer: {error}") from error
    if not response.is_current(OcspPeerOptions(clock_skew_ns=own.clock_skew_ns), now_ns=now_ns):
        raise OcspError(f"OCSP staple from {kind} peer not current")
    if response.status != "good":
        raise OcspError(f"bad status for OCSP Staple from {kind} peer: {response.status}")
