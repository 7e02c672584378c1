"""`natsfleet token`: tells which rule a token of an identity provider matches, or why it is refused."""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio
from msgspec import Struct, field, to_builtins

from natsfleet.router.auth.connect_options import looks_like_jwt
from natsfleet.router.auth.directory import SYNTHETIC_SECRET_CHARS, ConnectionType, compile_directory
from natsfleet.router.auth.issuers import tokens
from natsfleet.router.auth.issuers.key_sources import KeyCache, fetch_keys
from natsfleet.router.auth.issuers.keys import KeySet, KeySetError
from natsfleet.router.auth.issuers.rules import explain_mismatch, fill_permissions, matches
from natsfleet.router.auth.issuers.tokens import TokenError
from natsfleet.shared.config.drop_ins import DIRECTORY_VARIABLE, list_drop_ins
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from natsfleet.shared.config.options.issuers import IssuerOptions
from natsfleet.shared.config.options.node import Options, find_connect_limit
from natsfleet.shared.config.validation import validate_options
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.process.command_line import add_json_option, command_parser, print_json, print_line
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.text_files import decode_text
from natsfleet.shared.wire.times import rfc3339

_INPUT_BYTES_MAX: Final = 1 << 20
_CONNECTION_TYPES: Final = ("STANDARD", "WEBSOCKET", "MQTT", "MQTT_WS")


class Explanation(Struct, kw_only=True):
    """`mismatches` says why each rule before `rule` does not match. A token with `refusals` does not log in."""

    issuer: str = ""
    user: str = ""
    expires: str = ""
    mismatches: list[str] = field(default_factory=list)
    rule: int | None = None
    account: str = ""
    permissions: Permissions | None = None
    warnings: list[str] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)


def main(arguments: list[str]) -> int:
    flags = build_parser().parse_args(arguments)
    try:
        explanation = explain(_read_token(flags.file), _load(flags.config), ConnectionType(flags.connection_type))
    except (ConfigError, ValueError) as error:
        explanation = Explanation()
        failure = str(error).strip()
        if not flags.json:
            print(f"natsfleet token: {failure}", file=sys.stderr)
            return 1
    else:
        failure = "; ".join(explanation.refusals)
    if flags.json:
        print_json(to_builtins(explanation), error=failure)
    else:
        print_line("\n".join(_format(explanation)))
    return 1 if failure else 0


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet token",
        "Checks a token of an identity provider as a server with this configuration would, and tells which rule it "
        "matches or why it is refused. It needs no running server, and fetches the issuer's keys itself.",
        example="natsfleet token -c nats.conf till.jwt",
        exit_codes="0 if the token would log in, 1 if not or on a failure, 2 for wrong usage",
    )
    parser.add_argument(
        "file", nargs="?", default="-", metavar="FILE", help="the file with the token (default: standard input)"
    )
    parser.add_argument("-c", "--config", required=True, help="the server's configuration file")
    parser.add_argument(
        "--connection-type",
        type=str.upper,
        choices=_CONNECTION_TYPES,
        default="STANDARD",
        help="how the client connects (default: %(default)s)",
    )
    add_json_option(parser)
    return parser


def _read_token(path: str) -> str:
    if looks_like_jwt(path):
        return path
    try:
        with open(sys.stdin.fileno() if path == "-" else path, "rb") as file:
            return decode_text(file.read(_INPUT_BYTES_MAX)).strip()
    except OSError as error:  # The path is left out, because it may be a secret in the wrong place.
        raise ValueError(f"cannot read the token's file: {error.strerror}") from None


def _load(path: str) -> Options:
    def find_drop_ins(server_name: str) -> list[str]:
        directory = os.environ.get(DIRECTORY_VARIABLE, "")
        return list_drop_ins(directory, server_name=server_name, list_directory=os.listdir) if directory else []

    options = load_options(
        flags=FlagOverrides(config_file=path),
        environ=os.environ,
        read_file=lambda name: Path(name).read_bytes(),
        drop_ins=find_drop_ins,
    ).options
    if not options.fleet.issuers:
        raise ValueError(f"{path} has no fleet issuers")
    validate_options(options)
    return options


def explain(text: str, options: Options, connection_type: ConnectionType) -> Explanation:
    """Run the checks of a login. Unlike a login, go on after a failure, so that an expired token still shows its rule."""
    result, issuers = Explanation(), compile_directory(options, synthetic_secret="A" * SYNTHETIC_SECRET_CHARS).issuers
    try:
        token = tokens.parse_token(text)
        issuer = tokens.find_issuer(token.claims, issuers)
    except TokenError as error:
        return Explanation(refusals=[str(error)])
    result.issuer, claims = issuer.url, token.claims

    def check_signature() -> None:
        tokens.check_header(token, issuer)
        _get_keys(issuer, options, result.warnings).verify(token)

    def check_times() -> None:
        result.expires = rfc3339(tokens.check_times(claims, now_ns=time.time_ns()))

    def check_name() -> None:
        result.user = tokens.read_user_name(claims, issuer)

    def check_rules() -> None:
        for number, rule in enumerate(issuer.rules, start=1):
            if matches(rule, claims, connection_type):
                result.rule, result.account = number, rule.account
                result.permissions = fill_permissions(rule.permissions, claims)
                return
            result.mismatches.append(explain_mismatch(rule, claims, connection_type))
        raise TokenError("no rule matches")

    def check_length() -> None:
        name, limit_bytes = find_connect_limit(options)
        if connection_type.value in ("STANDARD", "WEBSOCKET") and len(text) >= limit_bytes:
            raise TokenError(f"the token has {len(text)} bytes, and {name} is {limit_bytes}")

    checks: tuple[Callable[[], None], ...] = (
        check_length,
        check_signature,
        lambda: tokens.check_audience(claims, issuer),
        check_times,
        check_name,
        check_rules,
    )
    for check in checks:
        try:
            check()
        except TokenError as error:
            result.refusals.append(str(error))
    return result


def _get_keys(issuer: IssuerOptions, options: Options, warnings: list[str]) -> KeySet:
    try:
        return trio.run(fetch_keys, issuer.url, issuer.keys)
    except KeySetError as error:
        if issuer.keys.file or not (cached := KeyCache(options, router_number=1).read(issuer)):
            raise TokenError(f"the signature cannot be checked: {error}") from None
        warnings.append(f"the node's cached keys were used: {error}")
        return cached


def _format(result: Explanation) -> list[str]:
    fields = (("Issuer", result.issuer), ("User", result.user), ("Expires", result.expires))
    lines = [f"{name}: {value}" for name, value in fields if value]
    lines += [f"Rule {number} does not match: {text}" for number, text in enumerate(result.mismatches, start=1)]
    if result.rule is not None:
        lines.append(f"Rule {result.rule} matches: account {result.account}")
    permissions = result.permissions or Permissions()
    for verb, side in (("publish", permissions.publish), ("subscribe", permissions.subscribe)):
        if side is not None:
            lists = (("allow", side.allow), ("deny", side.deny))
            lines += [f"  {verb} allow: nothing"] * (side.allow == ())
            lines += [f"  {verb} {name}: {', '.join(map(quote, subjects))}" for name, subjects in lists if subjects]
    lines += [f"Warning: {text}" for text in result.warnings]
    return [*lines, *([f"Refused: {text}" for text in result.refusals] or ["The token logs in."])]
