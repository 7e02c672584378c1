"""The file in which a hub keeps its earlier certificate for as long as it holds a new one back."""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress

import msgspec

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsCertificate, TlsFile
from natsfleet.shared.files.atomic_write import CorruptFileError, fsync_directory, read_checksummed, write_checksummed
from natsfleet.shared.wire.untrusted_json import BULK_BYTES_MAX, InvalidJsonError, decode_json


class EarlierCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """The certificates and keys that the leafnode port still uses, and the CAs that sites may have, in DER."""

    certificates: tuple[TlsCertificate, ...]
    files: tuple[TlsFile, ...]
    cas: tuple[bytes, ...]


class EarlierCertificateFile:
    """All methods block and may raise OSError. They do nothing if the node has no directory."""

    def __init__(self, options: Options) -> None:
        self._directory = options.store_dir or options.fleet.data_dir
        # Several servers can share a directory.
        digest = hashlib.sha256(options.server_name.encode()).hexdigest()[:16]
        self.path = os.path.join(self._directory, f"leafnode-certificate-{digest}")

    def read(self) -> EarlierCertificate | None:
        """Return None if there is no file. Raise CorruptFileError if it is damaged."""
        text = read_checksummed(self.path) if self._directory else None
        if text is None:
            return None
        try:
            return decode_json(text.encode(), EarlierCertificate, bytes_max=BULK_BYTES_MAX)
        except InvalidJsonError as error:
            raise CorruptFileError(f"{self.path} is corrupt: {error}") from None

    def write(self, earlier: EarlierCertificate | None) -> None:
        """Replace the file, which only the node's user can read. None removes it."""
        if not self._directory:
            return
        if earlier is not None:
            os.makedirs(self._directory, mode=0o700, exist_ok=True)
            write_checksummed(self.path, msgspec.json.encode(earlier).decode())
            return
        with suppress(FileNotFoundError):
            os.unlink(self.path)
            fsync_directory(self._directory)
