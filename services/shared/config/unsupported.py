"""Options that nats-server has and natsfleet does not have yet.

They are known, so that a file that uses one is refused with a sentence instead of "unknown field", and never ignored.
A feature that arrives deletes its row here and adds one to a schema table.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from services.shared.config.parser import Data
from services.shared.config.reading import Entry


class Unsupported(NamedTuple):
    """What to say, and whether a value that switches the feature off is accepted."""

    sentence: str
    may_be_off: bool = False


_WINDOWS: Final = "the Windows certificate store is not used"
_OCSP: Final = "certificates are used without OCSP"

_TOP_LEVEL: Final = (
    ("mqtt", Unsupported("MQTT clients are not served")),
    ("default_sentinel", Unsupported("nobody stands in for users without a JWT")),
    ("ocsp ocsp_cache", Unsupported(_OCSP, may_be_off=True)),
    ("prof_block_rate", Unsupported("profiles show CPU time and memory, not who waits for locks", may_be_off=True)),
    ("feature_flags", Unsupported("there are no feature flags")),
)
_TRACES: Final = "an account has no trace destination of its own"
_ACCOUNT: Final = (("msg_trace trace_dest", Unsupported(_TRACES)),)
_CATCHUP: Final = "how fast replicas catch up is not limited"
_META: Final = "the list of streams is written down by itself"
_QUEUES: Final = "requests about streams have queues of fixed length"
_JETSTREAM: Final = (
    ("tpm", Unsupported("keys are not kept in a TPM")),
    ("max_outstanding_catchup", Unsupported(_CATCHUP)),
    ("request_queue_limit info_queue_limit", Unsupported(_QUEUES)),
    ("meta_compact meta_compact_size meta_compact_sync", Unsupported(_META, may_be_off=True)),
    ("max_concurrent_io", Unsupported("one thread reads and writes streams")),
)
_JETSTREAM_LIMITS: Final = (
    ("max_ha_assets", Unsupported("the number of replicated streams is not limited", may_be_off=True)),
    ("batch", Unsupported("the limits of atomic batches are fixed")),
)
_TRAFFIC: Final = "nodes talk about streams in the system account"
_ACCOUNT_JETSTREAM: Final = (("cluster_traffic", Unsupported(_TRAFFIC)),)
_AUTHORIZATION: Final = (("auth_callout auth_hook", Unsupported("users are not looked up in an outside service")),)
_REMOTE: Final = (
    ("jetstream_cluster_migrate js_cluster_migrate", Unsupported("streams are not served", may_be_off=True)),
)
_REMOTE_PROXY: Final = (("tls", Unsupported("proxies are spoken to in clear")),)
_TLS: Final = (
    ("ocsp_peer", Unsupported(_OCSP, may_be_off=True)),
    ("cert_store cert_match_by cert_match cert_match_skip_invalid ca_certs_match", Unsupported(_WINDOWS)),
)

UNSUPPORTED: Final = {
    block: {name: row for names, row in rows for name in names.split()}
    for block, rows in (
        ("top level", _TOP_LEVEL),
        ("account", _ACCOUNT),
        ("jetstream", _JETSTREAM),
        ("jetstream limits", _JETSTREAM_LIMITS),
        ("account jetstream", _ACCOUNT_JETSTREAM),
        ("authorization", _AUTHORIZATION),
        ("tls", _TLS),
        ("remote", _REMOTE),
        ("remote proxy", _REMOTE_PROXY),
    )
}
"""Per block: what to say about a name."""


def refuse_unsupported(block: str, entry: Entry) -> None:
    """Raises OptionProblem when the entry is an option that is not supported yet; returns when it is none of those.

    An entry that switches the feature off is harmless: the caller must treat it as read.
    """
    row = UNSUPPORTED[block].get(entry.key.lower())
    if row is None or is_switched_off(block, entry):
        return
    raise entry.problem(f'option "{entry.key.lower()}" is not supported yet: {row.sentence}')


def is_switched_off(block: str, entry: Entry) -> bool:
    """True when the entry names an unsupported feature and says that it is not wanted."""
    row = UNSUPPORTED[block].get(entry.key.lower())
    return row is not None and row.may_be_off and _is_off(entry.value.data)


def _is_off(data: Data) -> bool:
    if isinstance(data, str):
        return data.lower() in ("disabled", "disable")
    if isinstance(data, dict):
        enabled = data.get("enabled") or data.get("enable")
        return enabled is not None and enabled.data is False
    return data is False or (isinstance(data, int) and data == 0)
