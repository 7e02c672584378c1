"""Parses the options that a hub sets for its sites, and refuses those that it may not set.

The hub uses this when an operator gives it a text, and a site uses it again whenever it loads its configuration.
"""

from __future__ import annotations

import errno
from collections.abc import Container, Iterator
from pathlib import PurePosixPath
from typing import Final, NoReturn

from natsfleet.shared.config.errors import ParseError, ValidationError
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.schema.merging import merge_blocks
from natsfleet.shared.config.schema.top_level import build_options
from natsfleet.shared.config.syntax.parser import parse
from natsfleet.shared.config.syntax.values import ConfigMap, Data, Value
from natsfleet.shared.identity.passwords import is_bcrypt
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.site_settings import SettingsText

_LISTENERS: Final = (
    "listen host net port client_advertise tls allow_non_tls mqtt websocket ws "
    "http http_port monitor_port https https_port http_base_path"
)
_LIMITS: Final = (
    "max_payload max_pending max_connections max_conn max_subscriptions max_subs max_sub_tokens "
    "max_subscription_tokens ping_interval ping_max write_deadline write_timeout lame_duck_duration "
    "lame_duck_grace_period jetstream"
)
_LOGGING: Final = (
    "debug trace trace_verbose trace_headers max_traced_msg_len logtime logtime_utc log_file logfile "
    "log_size_limit logfile_size_limit log_max_num logfile_max_num syslog remote_syslog"
)
_USERS: Final = "authorization no_auth_user accounts"

_OPTIONS: Final = frozenset(f"{_LISTENERS} {_LIMITS} {_LOGGING} {_USERS}".split())
_JETSTREAM_OPTIONS: Final = ("max_memory_store", "max_mem_store", "max_mem", "max_file_store", "max_file")
_ACCOUNT_OPTIONS: Final = ("users",)
_LOG_FILE_OPTIONS: Final = ("log_file", "logfile")
_TLS_FILE_OPTIONS: Final = ("cert_file", "key_file", "ca_file")
_SECRET_OPTIONS: Final = ("password", "pass", "token")


def parse_settings(settings: SettingsText, *, directory: str) -> ConfigMap:
    """Return the options, with their paths below the site's `directory`. Raise ConfigError.

    The text can read neither the site's files with `include` nor its environment with a variable.
    """
    name = f"settings of {settings.scope}"
    try:
        config = merge_blocks(parse(settings.text, file=name, environ={}, read_file=_refuse_file)).config
    except ParseError as error:
        raise ParseError(f"{name}: {error}") from None
    _restrict(config, _OPTIONS, where="at a site")
    for key, value in config.items():
        if key.lower() == "jetstream":
            _restrict(_expect_block(key, value), _JETSTREAM_OPTIONS, where="in jetstream")
        elif key.lower() == "accounts":
            for account, options in _expect_block(key, value).items():
                _restrict(_expect_block(account, options), _ACCOUNT_OPTIONS, where="in an account")
    for block in _list_blocks(config, visited=set()):
        for key, value in block.items():
            if key.lower() in (*_LOG_FILE_OPTIONS, *_TLS_FILE_OPTIONS) and isinstance(value.data, str) and value.data:
                _check_path(key, PurePosixPath(value.data), value)
                value.data = f"{directory}/{value.data}"
    return config


def check_settings(settings: SettingsText) -> None:
    """Make the checks that need neither a site's files nor its own options. Raise ConfigError."""
    config = parse_settings(settings, directory=".")
    for block in list(_list_blocks(config, visited=set())):
        _check_secrets(block)
        for key in [key for key in block if key.lower() == "tls"]:
            del block[key]
    _, diagnostics = build_options(
        config, file=settings.scope, read_file=_refuse_file, base=Options(), read_stored_jwts=_refuse_file
    )
    if (found := diagnostics.to_error()) is not None and found.errors:
        raise ValidationError("; ".join(found.errors))


def _check_secrets(block: ConfigMap) -> None:
    for key, value in block.items():
        if key.lower() in _SECRET_OPTIONS and isinstance(value.data, str) and value.data and not is_bcrypt(value.data):
            raise ValidationError(
                f"{value.at}: {key} must be a bcrypt hash, as `nats server passwd` prints it, because the users of "
                "the sites' account can read these settings at the hub"
            )


def _refuse_file(path: str) -> NoReturn:
    raise PermissionError(errno.EPERM, "the settings of a site cannot include a file")


def _expect_block(key: str, value: Value) -> ConfigMap:
    if not isinstance(value.data, dict):
        raise ValidationError(f"{value.at}: in the settings of a site, {quote(key)} must be a block")
    return value.data


def _restrict(block: ConfigMap, allowed: Container[str], *, where: str) -> None:
    """A variable is removed once it has been expanded, because its name could also be that of an option."""
    for key, value in list(block.items()):
        if key.lower() in allowed:
            continue
        if not value.referenced:
            raise ValidationError(f"{value.at}: the hub cannot set {quote(key)} {where}")
        del block[key]


def _list_blocks(data: Data, *, visited: set[int]) -> Iterator[ConfigMap]:
    """Yield each map once, although a variable shares it with every reference."""
    if not isinstance(data, dict | list) or id(data) in visited:
        return
    visited.add(id(data))
    if isinstance(data, dict):
        yield data
    for value in data.values() if isinstance(data, dict) else data:
        yield from _list_blocks(value.data, visited=visited)


def _check_path(key: str, path: PurePosixPath, value: Value) -> None:
    if path.is_absolute() or ".." in path.parts or "\0" in str(path):
        raise ValidationError(f"{value.at}: {key} must be a relative path within the site's directory")
    # Any other name could be that of the site's key or of a stream's file.
    if key.lower() in _LOG_FILE_OPTIONS and (len(path.parts) != 1 or path.suffix != ".log"):
        raise ValidationError(f"{value.at}: {key} must be a name that ends with .log, without a directory")
