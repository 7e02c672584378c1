"""Reads the `ca_file` of the edge block, whose certificates a join token carries to a site."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from natsfleet.shared.wire.text_files import TextEncodingError, decode_trimmed_lines

_CERTIFICATE_END: Final = "-----END CERTIFICATE-----"


class SiteCaError(Exception):
    """The file cannot be read, or has no certificate."""


def read_site_ca(path: str) -> str:
    """Return only the certificates, because the file may also have a key."""
    try:
        text = decode_trimmed_lines(Path(path).read_bytes())
    except (OSError, TextEncodingError) as error:
        raise SiteCaError(f"cannot read the ca_file of the edge block: {error}") from None
    blocks = [part.partition(_CERTIFICATE_END) for part in text.split("-----BEGIN CERTIFICATE-----")[1:]]
    if not blocks or not all(end for _, end, _ in blocks):
        raise SiteCaError(f"the ca_file of the edge block, {path}, has no complete PEM certificate")
    return "".join(f"-----BEGIN CERTIFICATE-----{body}{end}\n" for body, end, _ in blocks)
