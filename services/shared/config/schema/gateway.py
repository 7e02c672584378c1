"""Schema of the `gateway` block."""

from __future__ import annotations

from typing import Final

from services.shared.config.nested_fields import Fields, apply_fields
from services.shared.config.options.cluster import GatewayOptions, RemoteGatewayOptions
from services.shared.config.schema.links import UrlRules, connect_retries, refuse_client_logins, tls_between_servers
from services.shared.config.schema.rules import (
    Entry,
    as_map,
    authorization_timeout,
    boolean,
    duration,
    expect_list,
    expect_map,
    integer,
    listen,
    read_block,
    read_record,
    string,
    table,
    write_timeout,
)
from services.shared.config.syntax.values import Value
from services.shared.config.urls import parse_gateway_url, redact_url


def parse_gateway(entry: Entry) -> GatewayOptions:
    return read_record(entry, GatewayOptions(), _RULES, expected="Expected gateway to be a map")


def _name(entry: Entry) -> str:
    name = string(entry)
    if " " in name:
        raise entry.error("gateway name cannot contain spaces")
    return name


def _authorization(entry: Entry) -> Fields:
    refuse_client_logins(entry, block_name="Gateway")
    return read_block(as_map(entry.value), _AUTHORIZATION_RULES, entry.context)


def _gateways(entry: Entry) -> tuple[RemoteGatewayOptions, ...]:
    remotes = []
    for element in expect_list(entry.value, "Expected gateways field to be an array"):
        with entry.context.diagnostics.collecting():
            remotes.append(_remote(entry, element))
    return tuple(remotes)


def _remote(entry: Entry, element: Value) -> RemoteGatewayOptions:
    fields = read_block(expect_map(element, "Expected gateway entry to be a map"), _REMOTE_RULES, entry.context)
    return apply_fields(RemoteGatewayOptions(), fields)


_URLS: Final = UrlRules("gateway", parse_gateway_url, redact_url)
_RULES: Final = table(
    ("name", "name", _name),
    ("listen", "*", listen),
    ("host net", "host", string),
    ("port", "port", integer),
    ("advertise", "advertise", string),
    ("authorization", "*", _authorization),
    ("connect_retries", "connect_retries", connect_retries),
    ("connect_backoff", "connect_backoff", boolean),
    ("ping_interval", "ping_interval_ns", duration),
    ("ping_max", "ping_max", integer),
    ("write_deadline", "write_deadline_ns", duration),
    ("write_timeout", "write_timeout", write_timeout),
    ("reject_unknown reject_unknown_cluster", "reject_unknown", boolean),
    ("gateways", "gateways", _gateways),
    ("tls", "tls", tls_between_servers),
)
_REMOTE_RULES: Final = table(
    ("name", "name", string),
    ("url", "urls", _URLS.one),
    ("urls", "urls", _URLS.many),
    ("tls", "tls", tls_between_servers),
)
_AUTHORIZATION_RULES: Final = table(
    ("user username", "user", string),
    ("password pass", "password", string),
    ("timeout", "auth_timeout_ns", authorization_timeout),
)
