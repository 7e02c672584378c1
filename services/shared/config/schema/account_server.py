"""Schema of `fleet { account_server { ... } }`."""

from __future__ import annotations

from typing import Final

from services.shared.config.nested_fields import Fields, apply_fields
from services.shared.config.options.account_server import AccountServerOptions
from services.shared.config.options.tls import TlsOptions
from services.shared.config.schema.rules import Entry, as_map, boolean, go_type, host_port, read_block, table
from services.shared.config.schema.tls import parse_tls
from services.shared.wire.quote import quote

_PORT_MAX: Final = 65_535
_TLS_KEYS: Final = ("cert_file", "key_file", "ca_file", "verify", "min_version", "cipher_suites")


def parse_account_server(entry: Entry) -> AccountServerOptions:
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"Expected account_server to be a map, got {go_type(entry.value.data)}")
    return apply_fields(AccountServerOptions(), read_block(entry.value.data, _RULES, entry.context))


def _listen(entry: Entry) -> Fields:
    host, port = host_port(entry)
    if port != -1 and not 0 < port <= _PORT_MAX:
        raise entry.error(f"the account_server port must be from 1 to {_PORT_MAX}, or -1 for a random port, got {port}")
    return {"host": host or AccountServerOptions().host, "port": port}


def _tls(entry: Entry) -> TlsOptions:
    for key in as_map(entry.value):
        if key.lower() not in _TLS_KEYS:
            raise entry.error(f"account_server tls does not support {quote(key)}, only {', '.join(_TLS_KEYS)}")
    tls = parse_tls(entry)
    if not tls.certificates:
        raise entry.error("account_server tls needs cert_file and key_file")
    if tls.verify != bool(tls.ca_file):
        raise entry.error("account_server tls needs both verify and ca_file to check client certificates")
    return tls


_RULES: Final = table(("listen", "*", _listen), ("read_only", "read_only", boolean), ("tls", "tls", _tls))
