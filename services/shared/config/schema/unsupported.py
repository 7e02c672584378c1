"""nats-server options that natsfleet does not support yet.

They are rejected with a specific reason instead of "unknown field". To add support for one, move its row to a schema
table.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from services.shared.config.schema.rules import Entry


class Unsupported(NamedTuple):
    """Why an option is rejected."""

    reason: str


_WINDOWS: Final = "use cert_file and key_file instead of the Windows certificate store"

_JETSTREAM: Final = (("tpm", Unsupported("TPM key storage is not implemented")),)
_REMOTE_PROXY: Final = (("tls", Unsupported("use a plain http proxy")),)
_TLS: Final = (("cert_store cert_match_by cert_match cert_match_skip_invalid ca_certs_match", Unsupported(_WINDOWS)),)

UNSUPPORTED: Final = {
    block: {name: row for names, row in rows for name in names.split()}
    for block, rows in (
        ("jetstream", _JETSTREAM),
        ("tls", _TLS),
        ("remote proxy", _REMOTE_PROXY),
    )
}
"""Unsupported options by block and name."""


def reject_unsupported(block: str, entry: Entry) -> None:
    """Raise OptionError if the entry is an unsupported option."""
    row = UNSUPPORTED[block].get(entry.key.lower())
    if row is not None:
        raise entry.error(f'option "{entry.key.lower()}" is not supported yet: {row.reason}')
