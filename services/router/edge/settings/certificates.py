"""Keeps the certificate of the leafnode port and the CAs of the sites in step, so that no reload locks a site out."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

import trio
from msgspec.structs import replace

from natsfleet.router.edge.admin import EnrolmentError
from natsfleet.router.edge.settings.earlier_certificate import EarlierCertificate, EarlierCertificateFile
from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsFile, TlsOptions
from natsfleet.shared.config.pem import CERTIFICATE, PemBlock, parse_certificates
from natsfleet.shared.files.atomic_write import CorruptFileError
from natsfleet.shared.files.site_ca import SiteCaError, read_site_ca
from natsfleet.shared.system.site_settings import ServerReport, format_names
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.site_settings import list_fingerprints

CHECK_INTERVAL_MIN_S: Final = 1.0
CHECK_INTERVAL_MAX_S: Final = 60.0
EXPIRY_MARGIN_S: Final = 24 * 3600
"""An expired certificate locks out every site, so the new one is used this long before that."""


class HubCertificates:
    """Holds back a certificate of another CA until the sites trust that, and the removal of a CA that is in use.

    `list_reports` returns the servers of the sites that may log in. `on_switch` applies the result of `choose` again.
    """

    def __init__(
        self,
        config: LiveConfig,
        log: Logger,
        *,
        list_reports: Callable[[], Awaitable[list[ServerReport]]],
        on_switch: Callable[[], None],
    ) -> None:
        self._config = config
        self._log = log
        self._list_reports = list_reports
        self._on_switch = on_switch
        self._served = _find_tls(config.options)
        self._is_file_read = False
        self._file_pem = ""
        self._known_cas: list[bytes] = []
        """All that the `ca_file` has had since the start, and those that were saved with an earlier certificate."""
        self._offered_pem: str | None = None
        self._last_complaint = ""
        self._lock = trio.StrictFIFOLock()
        self._reloaded = trio.Event()
        self._earlier_file = EarlierCertificateFile(config.options)
        self._saved: EarlierCertificate | None = None

    def resume_holding(self) -> None:
        """Go on with the certificate that was in use before a restart. Call this before the port accepts a site.

        Raise ValueError if that certificate does not fit the configuration.
        """
        try:
            self._saved = saved = self._earlier_file.read()
        except (OSError, CorruptFileError) as error:
            self._log.error(f"The leafnode port cannot keep its earlier certificate: {error}")
            return
        if saved is None or self._served is None:
            return
        self._known_cas = list(saved.cas)
        self._served = replace(self._served, certificates=saved.certificates, files=saved.files)
        self._served = _find_tls(self.choose(self._config.options))
        try:
            self._on_switch()
        except ValueError as error:
            raise ValueError(f"The earlier certificate in {self._earlier_file.path} cannot be used: {error}") from None

    def choose(self, options: Options) -> Options:
        """Return the options for the leafnode port, with the certificate in use if the sites may need that."""
        wanted, served = _find_tls(options), self._served
        if options.leafnodes is None or wanted is None or served is None or not self._is_other_ca(options):
            return options
        files = _list_certificate_files(served)
        paths = {file.path for file in files}
        files += [file for file in wanted.files if file.path not in paths]
        held = replace(wanted, certificates=served.certificates, files=tuple(files))
        return replace(options, leafnodes=replace(options.leafnodes, tls=held))

    def on_reload(self) -> None:
        """Like the other files of the configuration, the `ca_file` takes effect with a reload."""
        self._served = _find_tls(self.choose(self._config.options))
        self._is_file_read = False
        self._last_complaint = ""
        self._reloaded.set()

    async def read_cas(self) -> str:
        """Return the CAs that the sites should trust, or nothing if they are to keep those that they have."""
        async with self._lock:
            if not self._is_file_read:
                self._is_file_read = True
                self._file_pem = await self._read_file()
                self._known_cas = list(dict.fromkeys([*self._known_cas, *_parse(self._file_pem)]))
                self._offered_pem = None
            if self._offered_pem is None:
                self._offered_pem = self._file_pem + self._encode_needed_cas()
            return self._offered_pem

    async def run(self) -> None:
        while True:
            self._reloaded = trio.Event()
            interval_s = CHECK_INTERVAL_MIN_S
            while not self._reloaded.is_set():
                is_settled = False
                with Boundary(self._log, "the certificate for edge sites"):
                    is_settled = await self._try_to_switch()
                if is_settled:
                    break
                with trio.move_on_after(interval_s):
                    await self._reloaded.wait()
                interval_s = min(2 * interval_s, CHECK_INTERVAL_MAX_S)
            await self._reloaded.wait()

    async def _try_to_switch(self) -> bool:
        """Return whether the port has the configured certificate."""
        await self.read_cas()
        wanted, served = _find_tls(self._config.options), self._served
        if served is not None and self._is_other_ca(self._config.options):
            files = tuple(_list_certificate_files(served))
            await self._save(
                EarlierCertificate(certificates=served.certificates, files=files, cas=tuple(self._known_cas))
            )
            if not await self._do_sites_trust(wanted) or self._reloaded.is_set():
                return False
        # The sites may drop the earlier CA after the switch, so a restart must not return to its certificate.
        await self._save(None)
        if self._reloaded.is_set():
            return False
        if wanted == served:
            return True
        self._served, self._offered_pem = wanted, None
        self._on_switch()
        self._log.info("The leafnode port now uses its new certificate")
        return True

    async def _save(self, earlier: EarlierCertificate | None) -> None:
        if earlier == self._saved:
            return
        try:
            await trio.to_thread.run_sync(self._earlier_file.write, earlier)
        except OSError as error:
            self._log.error(f"The file with the earlier certificate of the leafnode port cannot be updated: {error}")
            return
        self._saved = earlier

    async def _do_sites_trust(self, wanted: TlsOptions | None) -> bool:
        try:
            reports = await self._list_reports()
        except (EnrolmentError, StoreError) as error:
            self._complain(f"the hub cannot tell which edge sites trust the new one: {error}")
            return False
        old_cas = set(list_fingerprints(_find_issuers(self._served, self._known_cas)))
        new_cas = set(list_fingerprints(_find_issuers(wanted, self._known_cas)))
        lacking, unknown = set[str](), set[str]()
        for report in reports:
            if report.state is None:
                unknown.add(report.name.site)
                continue
            trusted = report.state.cas or []
            if old_cas.intersection(trusted) and not new_cas.intersection(trusted):
                lacking.add(report.name.site)
        if lacking:
            remedy = "Wait for them, or revoke them" if new_cas else "Add its CA to the ca_file of the edge block"
            self._complain(f"the new one would lock out these edge sites: {format_names(lacking)}. {remedy}")
            return False
        if unknown:
            self._log.warn(
                f"These edge sites take no CA from the hub, and may lack its new one: {format_names(unknown)}"
            )
        return True

    def _complain(self, cause: str) -> None:
        if cause != self._last_complaint:
            self._last_complaint = cause
            self._log.error(f"The leafnode port keeps its certificate, because {cause}")

    def _is_other_ca(self, options: Options) -> bool:
        """Return whether a site could accept the certificate in use, but not that of `options`."""
        wanted, served, edge = _find_tls(options), self._served, options.fleet.edge
        if wanted is None or served is None or wanted.files == served.files or edge is None or not edge.ca_file:
            return False
        # OCSP is set up only for the configured certificate.
        if options.ocsp is not None or wanted.ocsp_peer is not None:
            return False
        needed = _find_issuers(served, self._known_cas, valid_for_s=EXPIRY_MARGIN_S)
        return not set(needed) <= set(_find_issuers(wanted, self._known_cas))

    async def _read_file(self) -> str:
        edge = self._config.options.fleet.edge
        if edge is None or not edge.ca_file:
            return ""
        try:
            return await trio.to_thread.run_sync(read_site_ca, edge.ca_file)
        except SiteCaError as error:
            self._log.error(f"The edge sites keep their CAs until the next reload: {error}")
            return ""

    def _encode_needed_cas(self) -> str:
        """Return the CAs that have left the file, although the certificate in use has no other."""
        listed = _parse(self._file_pem)
        removed = [ca for ca in self._known_cas if ca not in listed]
        if not listed or not removed or _find_issuers(self._served, listed):
            return ""
        needed = _find_issuers(self._served, removed)
        if needed:
            self._log.warn("The edge sites keep a CA that has left the ca_file, as long as the leafnode port needs it")
        return "".join(PemBlock(kind=CERTIFICATE, der=ca).encode().decode() for ca in needed)


def _find_tls(options: Options) -> TlsOptions | None:
    return None if options.leafnodes is None else options.leafnodes.tls


def _list_certificate_files(tls: TlsOptions) -> list[TlsFile]:
    """Return the certificates and keys, without the `ca_file`."""
    paths = {path for pair in tls.certificates for path in (pair.cert_file, pair.key_file)}
    return [file for file in tls.files if file.path in paths]


def _parse(pem: str) -> list[bytes]:
    return parse_certificates(pem.encode())


def _find_issuers(tls: TlsOptions | None, cas: Iterable[bytes], *, valid_for_s: int = 0) -> list[bytes]:
    if tls is None:
        return []
    from natsfleet.shared.config.schema.renewals import is_verified_by  # Lazy import: large library.

    at_s = int(time.time()) + valid_for_s
    return [ca for ca in cas if is_verified_by(tls, ca, at_s=at_s)]
