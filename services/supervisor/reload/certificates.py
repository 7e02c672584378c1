"""Decides when changed certificate files are applied, for `fleet { reload_certificates }`, and whether they may be.

Only the files are read again, so that an unfinished edit of the configuration never takes effect with a renewal.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.pem import PemError
from natsfleet.shared.config.schema.tls import TlsFileError, check_tls_files
from natsfleet.shared.config.tls_blocks import list_roles, list_tls_blocks, map_tls_blocks
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.net.tls_files import load_roots
from natsfleet.supervisor.reload.result import CertificateRejectedError, ReloadError, ReloadResult

RETRY_NS: Final = 60 * SECOND
"""Rejected files are checked again at this interval, because a certificate may not have been valid yet."""


def check_changed_files(options: Options, *, in_use: Options, wall_ns: int) -> None:
    """Raise CertificateRejectedError if a client would refuse a certificate file that has changed."""
    old_blocks = list_tls_blocks(in_use)
    for tls in (tls for tls in list_tls_blocks(options) if tls not in old_blocks):
        from natsfleet.shared.config.schema.renewals import RenewalError, check_renewal  # Lazy import: large library.

        try:
            check_renewal(
                tls,
                roles=list_roles(options, tls),
                in_use=old_blocks,
                now_s=wall_ns // SECOND,
                system_roots=_load_system_roots,
            )
        except RenewalError as error:
            raise CertificateRejectedError(str(error)) from None


def _load_system_roots() -> list[bytes]:
    try:
        return load_roots(TlsOptions())
    except PemError:
        return []  # Here they only stand for what clients trust. A block that needs them is rejected by its own check.


class CertificateWatch:
    """Compares the files with the contents in use. `check_options` raises ReloadError if a role would refuse them.

    Contents are compared, and not timestamps, so it does not matter how a file or a link to it was replaced.
    """

    def __init__(self, *, read_file: Callable[[str], bytes], check_options: Callable[[Options], None]) -> None:
        self.has_changes = False
        """Whether the last poll found files that differ from those in use."""
        self._read_file = read_file
        self._check_options = check_options
        self._seen: dict[str, bytes | None] = {}
        self._retry_ns = 0

    def poll(self, options: Options, *, now_ns: int, wall_ns: int) -> ReloadResult | None:
        """Return the options with renewed files, if there are any. Raise ReloadError if they are rejected."""
        in_use = [file for tls in list_tls_blocks(options) for file in tls.files]
        previous, self._seen = self._seen, {path: self._read(path) for path in {file.path for file in in_use}}
        changed = sorted({file.path for file in in_use if self._seen[file.path] != file.content})
        self.has_changes = bool(changed)
        if not changed or self._seen != previous:
            # A certificate and its key are written one after the other, so they must first stay the same for a while.
            self._retry_ns = 0
        elif now_ns >= self._retry_ns:
            self._retry_ns = now_ns + RETRY_NS
            renewed = self._renew(options, wall_ns)
            return ReloadResult(options=renewed, lines=(f"Reloaded TLS files: {', '.join(changed)}",))
        return None

    def _read(self, path: str) -> bytes | None:
        try:
            return self._read_file(path)
        except OSError:
            return None  # `_renew` reads it again, and reports the error

    def _renew(self, options: Options, wall_ns: int) -> Options:
        renewed = map_tls_blocks(options, self._renew_block)
        check_changed_files(renewed, in_use=options, wall_ns=wall_ns)
        self._check_options(renewed)
        return renewed

    def _renew_block(self, tls: TlsOptions) -> TlsOptions:
        changed = ", ".join(dict.fromkeys(file.path for file in tls.files if self._seen[file.path] != file.content))
        if not changed:
            return tls
        try:
            return check_tls_files(tls, read_file=self._read_file)
        except TlsFileError as error:
            raise ReloadError(f"{changed}: {error}") from None
