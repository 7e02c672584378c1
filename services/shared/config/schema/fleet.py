"""Schema of the `fleet` block, which is specific to natsfleet."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_network
from typing import Final, get_args
from urllib.parse import urlsplit

from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.declarations import EdgeOptions
from natsfleet.shared.config.options.node import (
    BackupGrant,
    ConsoleOptions,
    FleetOptions,
    HttpApiOptions,
    LinkAddress,
    OtlpOptions,
    RoleLinkOptions,
)
from natsfleet.shared.config.options.operators import AccountServerOptions
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.schema.rules import (
    Entry,
    as_map,
    derive_table,
    duration,
    expect_map,
    host_port,
    integer,
    read_block,
    read_record,
    string,
    table,
)
from natsfleet.shared.config.schema.tls import parse_tls
from natsfleet.shared.wire.quote import quote

_PORT_MAX: Final = 65_535
_TLS_KEYS: Final = ("cert_file", "key_file", "ca_file", "verify", "min_version", "cipher_suites")
ENGINE_THREADS_MAX: Final = 64
ROUTERS_MAX: Final = 64
TOKEN_CHARS_MIN: Final = 16
SOCKET_PATH_BYTES_MAX: Final = 107


def parse_account_server(entry: Entry) -> AccountServerOptions:
    return read_record(
        entry, AccountServerOptions(), _ACCOUNT_SERVER_RULES, expected="Expected account_server to be a map"
    )


def _listen(entry: Entry) -> Fields:
    host, port = host_port(entry)
    if port != -1 and not 0 < port <= _PORT_MAX:
        raise entry.error(f"the account_server port must be from 1 to {_PORT_MAX}, or -1 for a random port, got {port}")
    return {"host": host or AccountServerOptions().host, "port": port}


def parse_account_server_tls(entry: Entry) -> TlsOptions:
    return _parse_https_tls(entry, block="account_server")


def _parse_https_tls(entry: Entry, *, block: str) -> TlsOptions:
    for key in as_map(entry.value):
        if key.lower() not in _TLS_KEYS:
            raise entry.error(f"{block} tls does not support {quote(key)}, only {', '.join(_TLS_KEYS)}")
    tls = parse_tls(entry)
    if not tls.certificates:
        raise entry.error(f"{block} tls needs cert_file and key_file")
    if tls.verify != bool(tls.ca_file):
        raise entry.error(f"{block} tls needs both verify and ca_file to check client certificates")
    return tls


_ACCOUNT_SERVER_RULES: Final = derive_table(AccountServerOptions) | table(("listen", "*", _listen))


def parse_http_api(entry: Entry) -> HttpApiOptions:
    return read_record(entry, HttpApiOptions(), _HTTP_API_RULES, expected="Expected http_api to be a map")


def parse_http_api_tls(entry: Entry) -> TlsOptions:
    return _parse_https_tls(entry, block="http_api")


def _listen_for_http_api(entry: Entry) -> Fields:
    host, port = host_port(entry)
    if not -1 <= port <= _PORT_MAX:
        raise entry.error(
            f"the http_api port must be up to {_PORT_MAX}, -1 for a random port or 0 for none, got {port}"
        )
    return {"host": host or HttpApiOptions().host, "port": port}


_HTTP_API_RULES: Final = derive_table(HttpApiOptions) | table(("listen", "*", _listen_for_http_api))


def parse_fleet(entry: Entry) -> FleetOptions:
    return read_record(entry, FleetOptions(), _RULES, expected="Expected fleet to be a map")


def parse_edge_or_false(entry: Entry) -> EdgeOptions | None:
    from natsfleet.shared.config.schema.edge import parse_edge  # Lazy import: only a hub has it.

    return None if entry.value.data is False else parse_edge(entry)


def parse_token(entry: Entry) -> str:
    if not (token := string(entry)):
        raise entry.error(f"{entry.key.lower()} must not be empty")
    return token


def parse_names(entry: Entry, *, of: str = "an account") -> frozenset[str]:
    data = entry.value.data
    names = [element.data for element in data] if isinstance(data, list) else [data]
    if not all(isinstance(name, str) for name in names):
        raise entry.error(f"{entry.key} must be {of} name or an array of them")
    return frozenset(map(str, names))


def parse_server_names(entry: Entry) -> frozenset[str]:
    return parse_names(entry, of="a server")


def parse_size_or_automatic(entry: Entry) -> int:
    size = integer(entry)
    if size < 0:
        raise entry.error(f"{entry.key} must be a size such as 2GB, or 0 for automatic, got {size}")
    return size


def parse_threads_or_automatic(entry: Entry) -> int:
    count = integer(entry)
    if not 0 <= count <= ENGINE_THREADS_MAX:
        raise entry.error(f"{entry.key} must be 1 to {ENGINE_THREADS_MAX}, or 0 for automatic, got {count}")
    return count


def parse_positive_duration(entry: Entry) -> int:
    if (duration_ns := duration(entry)) <= 0:
        raise entry.error(f"{entry.key} must be a positive duration such as 250ms")
    return duration_ns


def parse_positive_count(entry: Entry) -> int:
    if (count := integer(entry)) <= 0:
        raise entry.error(f"{entry.key} must be at least 1, got {count}")
    return count


def parse_routers(entry: Entry) -> int:
    count = integer(entry)
    if not 1 <= count <= ROUTERS_MAX:
        raise entry.error(f"routers must be 1 to {ROUTERS_MAX}, got {count}")
    return count


def parse_role_link(entry: Entry) -> RoleLinkOptions:
    link = read_record(entry, RoleLinkOptions(), _LINK_RULES, expected="Expected role_link to be a map")
    if link.listen is not None and link.address is None:
        raise entry.error("role_link has listen but no address, which the other roles connect to")
    if not link.token and any(address is not None and not address.path for address in (link.address, link.listen)):
        raise entry.error("role_link needs a token on a TCP address")
    return link


def parse_console(entry: Entry) -> ConsoleOptions:
    console = read_record(entry, ConsoleOptions(), _CONSOLE_RULES, expected="Expected console to be a map")
    if console.require_login and console.login is False:
        raise entry.error("the console cannot have require_login while its login is off")
    loopback = [each for each in console.scrapers if ip_network(each).is_loopback]
    if loopback and not console.trusted_proxies:
        entry.context.diagnostics.warn_value(
            f"{loopback[0]} in scrapers has no effect: loopback does not count unless a trusted proxy forwards it",
            at=entry.value.at,
        )
    return console


def parse_networks(entry: Entry) -> tuple[str, ...]:
    try:
        return tuple(sorted(str(ip_network(text, strict=False)) for text in parse_names(entry, of="a network")))
    except ValueError:
        raise entry.error(f'{entry.key} must hold addresses or networks, such as "10.0.0.5" or "10.0.0.0/8"') from None


def parse_origins(entry: Entry) -> tuple[str, ...]:
    from natsfleet.shared.wire.origins import ANY_ORIGIN, parse_origin  # Lazy import: rarely needed.

    origins = parse_names(entry, of="an origin's")
    for text in origins - {ANY_ORIGIN}:
        try:
            is_valid = "*" not in parse_origin(text).host
        except ValueError:
            is_valid = False
        if not is_valid:
            raise entry.error(f'{entry.key} must hold origins such as "https://dash.example.com", or "*"')
    return tuple(sorted(origins))


def parse_console_server(entry: Entry) -> str:
    if "@" in (url := string(entry)):
        raise entry.error("the console's server must have no credentials, because each user logs in with their own")
    return url


def parse_otlp(entry: Entry) -> OtlpOptions:
    block = expect_map(entry.value, "Expected otlp to be a map")
    if "endpoint" not in map(str.lower, block):
        raise entry.error("otlp needs an endpoint")
    return apply_fields(OtlpOptions(), read_block(block, _OTLP_RULES, entry.context))


def parse_otlp_endpoint(entry: Entry) -> str:
    if not re.fullmatch(r"https?://[\w.:\[\]-]+(/[!-~]*)?", url := string(entry), re.ASCII):
        raise entry.error('the otlp endpoint must be a URL without credentials, such as "http://collector:4318"')
    return url


def parse_percentage(entry: Entry) -> int:
    digits = str(entry.value.data).removesuffix("%")
    if not re.fullmatch("[0-9]{1,3}", digits) or not 1 <= int(digits) <= 100:
        raise entry.error(f"{entry.key} must be a percentage from 1 to 100")
    return int(digits)


def parse_http_headers(entry: Entry) -> Mapping[str, str]:
    data = entry.value.data
    headers = {name: value.data for name, value in data.items()} if isinstance(data, dict) else {"": None}
    for name, text in headers.items():
        if not (re.fullmatch(r"[\w-]+", name, re.ASCII) and isinstance(text, str) and re.fullmatch("[ -~]*", text)):
            raise entry.error(f"{entry.key} must map the names of HTTP headers to texts of one line")
    return {name: str(text).strip() for name, text in headers.items()}


def parse_log_format(entry: Entry) -> str:
    if (name := string(entry)) not in ("text", "json"):
        raise entry.error(f"log_format must be text or json, got {quote(name)}")
    return name


def parse_backup_grant(entry: Entry) -> str:
    if entry.value.data not in get_args(BackupGrant):
        raise entry.error("backup_grant must be none, read or restore")
    return string(entry)


def parse_link_address(entry: Entry) -> LinkAddress:
    text = string(entry)
    if text.startswith("unix:"):
        path = text.removeprefix("unix:")
        if not 0 < len(path.encode(errors="surrogateescape")) <= SOCKET_PATH_BYTES_MAX:
            raise entry.error(f"{entry.key} must be a socket path of 1 to {SOCKET_PATH_BYTES_MAX} bytes")
        return LinkAddress(path=path)
    with suppress(ValueError):
        parts = urlsplit(f"//{text}")
        if parts.hostname and parts.port and not parts.path:
            return LinkAddress(host=parts.hostname, port=parts.port)
    raise entry.error(f'{entry.key} must be "host:port" or "unix:PATH", got {quote(text)}')


def parse_link_token(entry: Entry) -> str:
    token = string(entry)
    if len(token) < TOKEN_CHARS_MIN:
        raise entry.error(f"the role_link token needs at least {TOKEN_CHARS_MIN} characters")
    return token


_LINK_RULES: Final = derive_table(RoleLinkOptions)
_CONSOLE_RULES: Final = derive_table(ConsoleOptions)
_OTLP_RULES: Final = derive_table(OtlpOptions)
_RULES: Final = derive_table(FleetOptions)

RULES_BY_BLOCK: Final = {
    FleetOptions: _RULES,
    ConsoleOptions: _CONSOLE_RULES,
    OtlpOptions: _OTLP_RULES,
    RoleLinkOptions: _LINK_RULES,
}
"""The reference has a row for each key of these blocks, with the docstring of its field. Any other block has one row."""
