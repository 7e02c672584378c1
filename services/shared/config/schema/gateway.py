"""Schema of the `gateway` block."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.cluster import GatewayOptions, RemoteGatewayOptions
from natsfleet.shared.config.schema.links import UrlRules, refuse_client_logins
from natsfleet.shared.config.schema.rules import (
    Entry,
    as_map,
    authorization_timeout,
    derive_table,
    expect_list,
    expect_map,
    listen,
    read_block,
    read_record,
    string,
    table,
)
from natsfleet.shared.config.syntax.values import Value
from natsfleet.shared.config.urls import parse_gateway_url, redact_url


def parse_gateway(entry: Entry) -> GatewayOptions:
    return read_record(entry, GatewayOptions(), _RULES, expected="Expected gateway to be a map")


def parse_name(entry: Entry) -> str:
    name = string(entry)
    if " " in name:
        raise entry.error("gateway name cannot contain spaces")
    return name


def _authorization(entry: Entry) -> Fields:
    refuse_client_logins(entry, block_name="Gateway")
    return read_block(as_map(entry.value), _AUTHORIZATION_RULES, entry.context)


def parse_gateways(entry: Entry) -> tuple[RemoteGatewayOptions, ...]:
    remotes = []
    for element in expect_list(entry.value, "Expected gateways field to be an array"):
        with entry.context.diagnostics.collecting():
            remotes.append(_remote(entry, element))
    return tuple(remotes)


def _remote(entry: Entry, element: Value) -> RemoteGatewayOptions:
    fields = read_block(expect_map(element, "Expected gateway entry to be a map"), _REMOTE_RULES, entry.context)
    return apply_fields(RemoteGatewayOptions(), fields)


def parse_urls(entry: Entry) -> tuple[str, ...]:
    return _URLS.many(entry)


_URLS: Final = UrlRules("gateway", parse_gateway_url, redact_url)
_RULES: Final = derive_table(GatewayOptions) | table(
    ("listen", "*", listen),
    ("authorization", "*", _authorization),
)
_REMOTE_RULES: Final = derive_table(RemoteGatewayOptions) | table(("url", "urls", _URLS.one))
_AUTHORIZATION_RULES: Final = table(
    ("user username", "user", string),
    ("password pass", "password", string),
    ("timeout", "auth_timeout_ns", authorization_timeout),
)
