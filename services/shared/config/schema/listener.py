"""Options that the `websocket` and `mqtt` blocks have in common."""

from __future__ import annotations

from typing import Final

from services.shared.config.nested_fields import Fields, apply_fields
from services.shared.config.options.authorization import AuthorizationOptions
from services.shared.config.schema.rules import (
    Entry,
    as_map,
    authorization_timeout,
    host_port,
    read_block,
    string,
    table,
)

DEFAULT_HOST: Final = "0.0.0.0"


def listen(entry: Entry) -> Fields:
    host, port = host_port(entry)
    return {"host": host or DEFAULT_HOST, "port": port}


def listen_host(entry: Entry) -> str:
    return string(entry) or DEFAULT_HOST


def authorization(entry: Entry) -> Fields:
    """Parse a listener's own `authorization` block, which has a single user or token."""
    options = apply_fields(AuthorizationOptions(), read_block(as_map(entry.value), _AUTHORIZATION_RULES, entry.context))
    return {
        "user": options.user,
        "password": options.password,
        "token": options.token,
        "auth_timeout_ns": options.timeout_ns,
    }


_AUTHORIZATION_RULES: Final = table(
    ("user username", "user", string),
    ("password pass", "password", string),
    ("token", "token", string),
    ("timeout", "timeout_ns", authorization_timeout),
)
