"""nats-server options that natsfleet rejects or ignores, and the feature flags.

An unsupported option is rejected with a specific reason instead of "unknown field". To add support for one, delete its
row and declare its field.

An ignored option is validated, passes `-t` and logs one warning at startup.
"""

from __future__ import annotations

from typing import Final

from natsfleet.shared.config.nested_fields import Fields
from natsfleet.shared.config.options.node import FeatureFlags
from natsfleet.shared.config.schema.rules import Converter, Entry, go_type, unknown_field
from natsfleet.shared.wire.quote import quote

_RAFT_FLAGS: Final = ("js_raft_delete_range", "js_snapshot_sources")


def ignored(convert: Converter, reason: str) -> Converter:
    """Return a converter that sets no field, and warns unless the value is zero or false."""

    def convert_and_warn(entry: Entry) -> Fields:
        if convert(entry):
            entry.context.ignored_options.append(f"Option {quote(entry.key.lower())} has no effect: {reason}")
        return {}

    return convert_and_warn


def parse_feature_flags(entry: Entry) -> FeatureFlags:
    """Parse the `feature_flags` block. As in nats-server, an unknown flag is not an error."""
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"error parsing feature flags: unsupported type {go_type(entry.value.data)}")
    flags = {}
    for name, value in entry.value.data.items():
        if not isinstance(value.data, bool):
            text = f"error parsing feature flag {quote(name)}: expected bool, got {go_type(value.data)}"
            raise Entry(name, value, entry.context).error(text)
        if name in FeatureFlags.__struct_fields__:
            flags[name] = value.data
        else:
            reason = "it selects a Raft encoding of nats-server" if name in _RAFT_FLAGS else "it is unknown"
            entry.context.ignored_options.append(f"Feature flag {quote(name)} has no effect: {reason}")
    return FeatureFlags(**flags)


UNSUPPORTED: Final = {
    "jetstream": {"tpm": "TPM key storage is not implemented"},
    "tls": dict.fromkeys(
        ("cert_store", "cert_match_by", "cert_match", "cert_match_skip_invalid", "ca_certs_match"),
        "use cert_file and key_file instead of the Windows certificate store",
    ),
    "remote proxy": {"tls": "use a plain http proxy"},
}
"""The reason for each unsupported option, by block and name."""


def reject_unsupported(block: str, entry: Entry) -> None:
    """Raise OptionError if the entry is an unsupported option."""
    reason = UNSUPPORTED[block].get(entry.key.lower())
    if reason is not None:
        raise entry.error(f'option "{entry.key.lower()}" is not supported yet: {reason}')


def reject_unknown(block: str, entry: Entry) -> None:
    """Reject a key that the block's table lacks, with the reason if it is an unsupported option."""
    reject_unsupported(block, entry)
    unknown_field(entry)
