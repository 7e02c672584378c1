"""nats-server options that natsfleet does not support yet.

They are rejected with a specific reason instead of "unknown field". To add support for one, move its row to a schema
table.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from services.shared.config.schema.rules import Entry
from services.shared.config.syntax.parser import Data


class Unsupported(NamedTuple):
    """Why an option is rejected, and whether explicitly disabling it is allowed."""

    reason: str
    allow_disabled: bool = False


_WINDOWS: Final = "use cert_file and key_file instead of the Windows certificate store"
_OCSP: Final = "OCSP is not implemented"

_TOP_LEVEL: Final = (
    ("mqtt", Unsupported("MQTT is not implemented")),
    ("ocsp ocsp_cache", Unsupported(_OCSP, allow_disabled=True)),
)
_JETSTREAM: Final = (("tpm", Unsupported("TPM key storage is not implemented")),)
_REMOTE_PROXY: Final = (("tls", Unsupported("use a plain http proxy")),)
_TLS: Final = (
    ("ocsp_peer", Unsupported(_OCSP, allow_disabled=True)),
    ("cert_store cert_match_by cert_match cert_match_skip_invalid ca_certs_match", Unsupported(_WINDOWS)),
)

UNSUPPORTED: Final = {
    block: {name: row for names, row in rows for name in names.split()}
    for block, rows in (
        ("top level", _TOP_LEVEL),
        ("jetstream", _JETSTREAM),
        ("tls", _TLS),
        ("remote proxy", _REMOTE_PROXY),
    )
}
"""Unsupported options by block and name."""


def reject_unsupported(block: str, entry: Entry) -> None:
    """Raise OptionError if the entry is an unsupported option.

    An entry that disables the feature is accepted, and the caller must treat it as handled.
    """
    row = UNSUPPORTED[block].get(entry.key.lower())
    if row is None or is_disabled(block, entry):
        return
    raise entry.error(f'option "{entry.key.lower()}" is not supported yet: {row.reason}')


def is_disabled(block: str, entry: Entry) -> bool:
    """Return whether the entry explicitly disables an unsupported feature."""
    row = UNSUPPORTED[block].get(entry.key.lower())
    return row is not None and row.allow_disabled and _is_off(entry.value.data)


def _is_off(data: Data) -> bool:
    if isinstance(data, str):
        return data.lower() in ("disabled", "disable")
    if isinstance(data, dict):
        enabled = data.get("enabled") or data.get("enable")
        return enabled is not None and enabled.data is False
    return data is False or (isinstance(data, int) and data == 0)
