"""Where a tool connects and how it logs in, from its flags, the environment and the `nats` CLI's contexts."""

from __future__ import annotations

import argparse
import os
import pwd
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import unquote

import msgspec
from msgspec.structs import asdict, replace

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.process.local_nodes import NODE_VARIABLE, ONLY_NODE
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.text_files import decode_text
from natsfleet.shared.wire.typed_values import InvalidValueError, parse_duration
from natsfleet.shared.wire.untrusted_json import decode_json

DEFAULT_PORT: Final = 4222
_HOST_PORT: Final = re.compile(r"(?:\[([0-9A-Za-z:.%]+)\]|([\w.-]+))(?::([0-9]{1,5}))?/?")
DEFAULT_URL: Final = "127.0.0.1:4222"
DEFAULT_TIMEOUT_S: Final = 10.0


class Address(NamedTuple):
    """A server. Its certificate must be valid for `tls_name`."""

    scheme: str
    host: str
    port: int
    tls_name: str

    def __str__(self) -> str:
        return f"{self.scheme}://{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"


class ServerList(NamedTuple):
    """`login` is the token, or the user and password, of the first URL that has any."""

    addresses: list[Address]
    login: list[str]

    def __str__(self) -> str:
        return ",".join(map(str, self.addresses))


def parse_urls(urls: str) -> ServerList:
    """Parse comma-separated URLs. Raise CommandError if one is invalid."""
    addresses, logins = [], []
    for url in urls.split(","):
        scheme, separator, rest = url.strip().partition("://")
        scheme, rest = (scheme.lower(), rest) if separator else ("nats", scheme)
        if scheme not in ("nats", "tls"):
            raise CommandError("a server URL must start with nats:// or tls://")
        login, _, host_port = rest.rpartition("@")
        if (found := _HOST_PORT.fullmatch(host_port)) is None or not 0 < int(found[3] or DEFAULT_PORT) < 1 << 16:
            raise CommandError("a server URL is not [USER:PASSWORD@]HOST[:PORT]; write a comma in a password as %2C")
        host = found[1] or found[2]
        addresses.append(Address(scheme, host, int(found[3] or DEFAULT_PORT), host))
        logins += [[unquote(part) for part in login.split(":", 1)]] if login else []
    return ServerList(addresses, logins[0] if logins else [])


class ConnectionSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The fields have the names that they have in a context's file. An empty value is not set."""

    context: str = ""
    url: str = ""
    user: str = ""
    password: str = ""
    token: str = ""
    creds: str = ""
    nkey: str = ""
    user_jwt: str = ""
    user_seed: str = ""
    ca: str = ""
    cert: str = ""
    key: str = ""
    tls_first: bool = False
    inbox_prefix: str = ""
    jetstream_domain: str = ""
    jetstream_api_prefix: str = ""
    timeout: str = ""
    socks_proxy: str = ""
    nsc: str = ""
    local_node: str = ""
    """Selects a node on this host, whose maintenance socket replaces the URL and the login. No context has it."""

    __repr__ = repr_without("url", "password", "token", "user", "creds", "nkey", "user_jwt", "user_seed")

    @property
    def timeout_s(self) -> float:
        """How long a request waits for its response. Raise CommandError for an invalid value."""
        if not self.timeout:
            return DEFAULT_TIMEOUT_S
        try:
            seconds = parse_duration(self.timeout, allows_bare_seconds=True) / 1e9
        except InvalidValueError:
            seconds = 0
        if seconds <= 0:
            raise CommandError(f"the timeout {self.timeout!r} is not a positive duration such as 30s")
        return seconds

    @property
    def api_prefix(self) -> str:
        """The start of the JetStream API's subjects, with its dot."""
        if self.jetstream_domain:
            return f"$JS.{self.jetstream_domain}.API."
        return f"{self.jetstream_api_prefix.removesuffix('.') or '$JS.API'}."

    def override(self, other: ConnectionSettings) -> ConnectionSettings:
        """Return these settings with those that `other` sets. A way of logging in replaces the earlier one."""
        given = {name: value for name, value in asdict(other).items() if value}
        has_login_in_url = "@" in other.url
        cleared = [
            name
            for group in _ALTERNATIVES
            if given.keys() & group or (has_login_in_url and "password" in group)
            for name in group
        ]
        if given.keys() & _PASSWORD and "token" not in given and not has_login_in_url:
            cleared = [name for name in cleared if name not in _PASSWORD]  # each may come from another place
        return replace(self, **dict.fromkeys(cleared, "") | given)


_PASSWORD: Final = frozenset({"user", "password"})
_KEYS: Final = frozenset({"creds", "nkey", "user_jwt", "user_seed", "nsc"})
_ALTERNATIVES: Final = (_PASSWORD | {"token"}, _KEYS, frozenset({"jetstream_domain", "jetstream_api_prefix"}))


class _Option(NamedTuple):
    field: str
    flags: str
    variable: str
    metavar: str
    text: str


_OPTIONS: Final = (
    _Option("context", "context", "NATS_CONTEXT", "NAME", "a context of the `nats` CLI, or the path of its file"),
    _Option("user", "user", "NATS_USER", "NAME", "user name; without a password, a token"),
    _Option("password", "password", "NATS_PASSWORD", "TEXT", "password"),
    _Option("token", "token", "NATS_TOKEN", "TEXT", "token"),
    _Option("creds", "creds", "NATS_CREDS", "FILE", "credentials file"),
    _Option("nkey", "nkey", "NATS_NKEY", "FILE", "nkey seed file"),
    _Option("user_jwt", "jwt", "NATS_JWT", "FILE", "user JWT"),
    _Option("user_seed", "seed", "NATS_SEED", "FILE", "seed of that JWT"),
    _Option("ca", "ca tlsca", "NATS_CA", "FILE", "CA certificate"),
    _Option("cert", "cert tlscert", "NATS_CERT", "FILE", "client certificate"),
    _Option("key", "key tlskey", "NATS_KEY", "FILE", "key of the client certificate"),
    _Option("tls_first", "tlsfirst", "NATS_TLSFIRST", "", "start TLS before the server's INFO, for handshake_first"),
    _Option(
        "inbox_prefix", "inbox-prefix", "NATS_INBOX_PREFIX", "SUBJECT", "prefix of reply subjects, in place of _INBOX"
    ),
    _Option("jetstream_domain", "domain js-domain", "", "NAME", "JetStream domain"),
    _Option("jetstream_api_prefix", "js-api-prefix", "", "SUBJECT", "prefix of an imported JetStream API"),
    _Option(
        "timeout",
        "timeout",
        "NATS_TIMEOUT",
        "DURATION",
        f"how long to wait for each response (default: {DEFAULT_TIMEOUT_S:g}s)",
    ),
)


def add_connection_options(parser: argparse.ArgumentParser, side: str = "", *, as_system_user: bool = False) -> None:
    """Add `--server`, `--creds` and the others. With a `side` such as "from", they are `--from` and `--from-creds`.

    A command that is useful `as_system_user` also gets `--local`.
    """
    group = parser.add_argument_group(f"connection (--{side})" if side else "connection")
    group.add_argument(
        *([f"--{side}"] if side else ["--server", "-s"]),
        dest=f"{side}.url",
        metavar="URL",
        help="[nats|tls://][USER:PASSWORD@]HOST[:PORT],..." + ("" if side else f" ($NATS_URL; default: {DEFAULT_URL})"),
    )
    for option in _OPTIONS:
        flags = [f"--{side}-{flag}" if side else f"--{flag}" for flag in option.flags.split()]
        text = option.text + (f" (${option.variable})" if option.variable and not side else "")
        if option.metavar:
            group.add_argument(*flags, dest=f"{side}.{option.field}", metavar=option.metavar, help=text)
        else:
            group.add_argument(*flags, dest=f"{side}.{option.field}", action="store_true", help=text)
    if as_system_user:
        text = f"use the maintenance socket of the node on this host, as a system user (${NODE_VARIABLE} selects one)"
        group.add_argument("--local", action="store_true", help=text)
    if not side:
        group.add_argument("--no-context", action="store_true", help="ignore the `nats` CLI's selected context")


def read_flags(options: argparse.Namespace, side: str = "") -> ConnectionSettings:
    """Return what the flags of `add_connection_options` set."""
    values = {name.partition(".")[2]: value for name, value in vars(options).items() if name.startswith(f"{side}.")}
    return ConnectionSettings(**{name: value for name, value in values.items() if value})


def resolve_settings(options: argparse.Namespace, environ: Mapping[str, str]) -> ConnectionSettings:
    """Combine the flags, the environment and a context, in that order of precedence.

    The selected context applies only if nothing else names a server or a login, so that its credentials are never
    sent to another server.
    """
    given = _read_environment(environ).override(flags := read_flags(options))
    if "local" in options and (options.local or (environ.get(NODE_VARIABLE) and not flags.url)):
        if options.local and replace(flags, timeout="") != ConnectionSettings():
            raise CommandError("--local takes no server, login or domain")
        local_node = environ.get(NODE_VARIABLE) or ONLY_NODE
        return ConnectionSettings(url=DEFAULT_URL, timeout=given.timeout, local_node=local_node)
    if not flags.token and any(getattr(given, name) for name in _KEYS):
        given = replace(given, token="")  # a node's own environment has its clients' token beside the system user's key
    if options.no_context:
        given = replace(given, context=flags.context)
    elif not any(getattr(given, name) for name in ("context", "url", "token", *_PASSWORD, *_KEYS)):
        given = replace(given, context=_read_selected_context(environ))
    settings = apply_context(given, environ)
    return replace(settings, url=settings.url or DEFAULT_URL)


def apply_context(given: ConnectionSettings, environ: Mapping[str, str]) -> ConnectionSettings:
    """Fill in what the named context has and `given` lacks, and check the result. Raise CommandError."""
    settings = _load_context(given.context, environ).override(given) if given.context else given
    for name in ("socks_proxy", "nsc"):
        if getattr(settings, name):
            raise CommandError(f"the context sets {name}, which natsfleet's commands do not support")
    for label, subject in (("inbox prefix", settings.inbox_prefix), ("JetStream prefix", settings.api_prefix[:-1])):
        if subject and not is_valid_literal_subject(subject):
            raise CommandError(f"the {label} {subject!r} is not a subject without wildcards")
    if "." in settings.jetstream_domain:
        raise CommandError(f"{settings.jetstream_domain!r} is not a valid name of a JetStream domain")
    return settings


def _read_environment(environ: Mapping[str, str]) -> ConnectionSettings:
    texts = {each.field: environ.get(each.variable, "") for each in _OPTIONS if each.metavar}
    tls_first = environ.get("NATS_TLSFIRST", "").lower() not in ("", "0", "f", "false")
    settings = msgspec.convert(texts | {"tls_first": tls_first}, ConnectionSettings)
    return settings.override(ConnectionSettings(url=environ.get("NATS_URL", "")))


def _config_directory(environ: Mapping[str, str]) -> Path:
    """Like the `nats` CLI, take the home directory from the user database."""
    try:
        home = pwd.getpwuid(os.getuid()).pw_dir
    except KeyError:
        home = environ.get("HOME", "/")
    return Path(environ.get("XDG_CONFIG_HOME") or os.path.join(home, ".config"), "nats")


def _read_selected_context(environ: Mapping[str, str]) -> str:
    try:
        return (_config_directory(environ) / "context.txt").read_text(errors="replace").strip()
    except OSError:
        return ""


def _load_context(name: str, environ: Mapping[str, str]) -> ConnectionSettings:
    is_path = re.search(r"/|\.json$", name)
    path = Path(name) if is_path else _config_directory(environ) / "context" / f"{name}.json"
    try:
        return decode_json(decode_text(path.read_bytes()).encode(), ConnectionSettings)
    except FileNotFoundError:
        raise CommandError(f"there is no context {name!r}: {path} does not exist") from None
    except ValueError as error:
        raise CommandError(f"{path} is not a context: {error}") from None
