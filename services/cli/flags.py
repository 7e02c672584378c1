"""Parser for nats-server's command line: Go flag syntax, with every flag and alias.

`parse_command_line` does no I/O. It returns an action: print and exit, signal a process, check a configuration
file or a reload, or run the server.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec import Struct

from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.telemetry.release import SERVER_PROGRAM, VERSION_LINE
from natsfleet.shared.wire.quote import quote

_TRUE: Final = frozenset(("1", "t", "T", "true", "TRUE", "True"))
_FALSE: Final = frozenset(("0", "f", "F", "false", "FALSE", "False"))
_INTEGER = re.compile(r"[+-]?(?:0[xX][0-9a-fA-F_]+|0[bB][01_]+|0[oO]?[0-7_]*|[1-9][0-9_]*)")
_DIGITS_MAX: Final = 100
_INT64_MAX: Final = 2**63 - 1


class PrintAndExit(Struct, frozen=True, kw_only=True):
    """Print the output and exit with `code`."""

    stdout: str = ""
    stderr: str = ""
    code: int = 0


class SendSignal(Struct, frozen=True, kw_only=True):
    """Signal another process. `request` is the unparsed `command[=target]`."""

    request: str


class CheckConfig(Struct, frozen=True, kw_only=True):
    """Validate a configuration file with these flags, and exit (`-t`)."""

    flags: FlagOverrides
    with_summary: bool = False


class CheckReload(Struct, frozen=True, kw_only=True):
    """Tell whether a server that runs with these flags could reload to the file `candidate` (`--test_reload`)."""

    flags: FlagOverrides
    candidate: str


class Run(Struct, frozen=True, kw_only=True):
    """Run the server with these flags."""

    flags: FlagOverrides


CommandLine = PrintAndExit | SendSignal | CheckConfig | CheckReload | Run


def parse_command_line(arguments: Sequence[str]) -> CommandLine:
    """Parse the arguments, excluding the program name, into an action."""
    try:
        values, positionals = _parse_flags(arguments)
    except _FlagError as error:
        return _build_usage_exit(stderr=f"{error}\n")
    if values.get("version"):
        return PrintAndExit(stdout=f"{VERSION_LINE}\n")
    if values.get("help"):
        return _build_usage_exit()
    if values.get("help_tls"):
        from natsfleet.cli.usage import build_tls_help

        return PrintAndExit(stdout=build_tls_help())
    if positionals:
        return _parse_positional(positionals[0])
    if values.get("signal"):
        return SendSignal(request=values["signal"])
    if "reload_candidate" in values:
        if not values.get("config_file") or not values["reload_candidate"]:
            return build_error_exit("--test_reload needs the new file, and [-c, --config] with the file in use")
        return CheckReload(flags=_build_overrides(values), candidate=values["reload_candidate"])
    if not values.get("check") and not values.get("summary"):
        return Run(flags=_build_overrides(values))
    if not values.get("config_file"):
        return build_error_exit("must specify [-c, --config] option to check configuration file syntax")
    return CheckConfig(flags=_build_overrides(values), with_summary=bool(values.get("summary")))


def build_error_exit(text: str) -> PrintAndExit:
    """Format an error the way nats-server does, with exit code 1."""
    return PrintAndExit(stderr=f"{SERVER_PROGRAM}: {text}\n", code=1)


def _build_usage_exit(stderr: str = "") -> PrintAndExit:
    from natsfleet.cli.usage import USAGE

    return PrintAndExit(stdout=USAGE, stderr=stderr)


def _parse_positional(argument: str) -> PrintAndExit:
    match argument.lower():
        case "version":
            return PrintAndExit(stdout=f"{VERSION_LINE}\n")
        case "help":
            return _build_usage_exit()
    return build_error_exit(f'unrecognized command: "{argument}"')


# Go flag syntax.


class _FlagError(Exception):
    """A flag syntax error. The message matches Go's `flag` package."""


def _parse_bool(text: str, name: str) -> bool:
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise _FlagError(f"invalid boolean value {quote(text)} for -{name}: parse error")


def _parse_verify(text: str, name: str) -> bool | str:
    return "optional" if text.lower() == "optional" else _parse_bool(text, name)


def _parse_int(text: str, name: str) -> int:
    if not _INTEGER.fullmatch(text) or "__" in text or text.endswith("_"):
        raise _FlagError(f"invalid value {quote(text)} for flag -{name}: parse error")
    digits = text.replace("_", "").lstrip("+-").lower()
    base = {"0x": 16, "0b": 2, "0o": 8}.get(digits[:2], 8 if digits.startswith("0") else 10)
    digits = digits[2:] if digits[:2] in ("0x", "0b", "0o") else digits
    value = int(digits[:_DIGITS_MAX] or "0", base)
    value = -value if text.startswith("-") else value
    if len(digits) > _DIGITS_MAX or not -_INT64_MAX - 1 <= value <= _INT64_MAX:
        raise _FlagError(f"invalid value {quote(text)} for flag -{name}: value out of range")
    return value


def _parse_string(text: str, name: str) -> str:
    return text


class _Flag(NamedTuple):
    """The option that a flag sets and its value parser. Combined log flags such as `-DV` set several options."""

    targets: tuple[str, ...]
    convert: Callable[[str, str], Any]


def _build_flag_table() -> dict[str, _Flag]:
    rows: tuple[tuple[str, str, Callable[[str, str], Any]], ...] = (
        ("a addr net", "host", _parse_string),
        ("p port", "port", _parse_int),
        ("n name server_name", "server_name", _parse_string),
        ("client_advertise", "client_advertise", _parse_string),
        ("P pid", "pid_file", _parse_string),
        ("ports_file_dir", "ports_file_dir", _parse_string),
        ("c config", "config_file", _parse_string),
        ("t", "check", _parse_bool),
        ("summary", "summary", _parse_bool),
        ("test_reload", "reload_candidate", _parse_string),
        ("sl signal", "signal", _parse_string),
        ("m http_port", "http_port", _parse_int),
        ("ms https_port", "https_port", _parse_int),
        ("l log", "log_file", _parse_string),
        ("T logtime", "logtime", _parse_bool),
        ("logtime_utc", "logtime_utc", _parse_bool),
        ("s syslog", "syslog", _parse_bool),
        ("r remote_syslog", "remote_syslog", _parse_string),
        ("D debug", "debug", _parse_bool),
        ("V trace", "trace", _parse_bool),
        ("VV", "trace trace_verbose", _parse_bool),
        ("DV", "debug trace", _parse_bool),
        ("DVV", "debug trace trace_verbose", _parse_bool),
        ("log_size_limit", "log_size_limit", _parse_int),
        ("max_traced_msg_len", "max_traced_msg_len", _parse_int),
        ("sd store_dir", "store_dir", _parse_string),
        ("user", "user", _parse_string),
        ("pass", "password", _parse_string),
        ("auth", "token", _parse_string),
        ("tls", "tls", _parse_bool),
        ("tlscert", "tls_cert", _parse_string),
        ("tlskey", "tls_key", _parse_string),
        ("tlscacert", "tls_ca_cert", _parse_string),
        ("tlsverify", "tls_verify", _parse_verify),
        ("js jetstream", "jetstream", _parse_bool),
        ("routes", "routes", _parse_string),
        ("cluster cluster_listen", "cluster", _parse_string),
        ("cluster_name", "cluster_name", _parse_string),
        ("cluster_advertise", "cluster_advertise", _parse_string),
        ("no_advertise", "no_advertise", _parse_bool),
        ("connect_retries", "connect_retries", _parse_int),
        ("profile", "profiling_port", _parse_int),
        ("h help", "help", _parse_bool),
        ("v version", "version", _parse_bool),
        ("help_tls", "help_tls", _parse_bool),
    )
    return {name: _Flag(tuple(targets.split()), convert) for names, targets, convert in rows for name in names.split()}


FLAGS: Final = _build_flag_table()
"""All flags, keyed by name and alias."""


def _parse_flags(arguments: Sequence[str]) -> tuple[dict[str, Any], Sequence[str]]:
    """Return the flag values by target, and the positional arguments. If a flag is repeated, the last value wins."""
    values: dict[str, Any] = {}
    index = 0
    while index < len(arguments):
        argument = arguments[index]
        if len(argument) < 2 or not argument.startswith("-"):
            break
        index += 1
        if argument == "--":
            break
        name, has_value, value = argument[2 if argument.startswith("--") else 1 :].partition("=")
        if not name or name.startswith("-"):
            raise _FlagError(f"bad flag syntax: {argument}")
        flag = FLAGS.get(name)
        if flag is None:
            raise _FlagError(f"flag provided but not defined: -{name}")
        if not has_value and flag.convert in (_parse_bool, _parse_verify):
            value = "true"
        elif not has_value:
            if index == len(arguments):
                raise _FlagError(f"flag needs an argument: -{name}")
            value = arguments[index]
            index += 1
        values |= dict.fromkeys(flag.targets, flag.convert(value, name))
    return values, arguments[index:]


def _build_overrides(values: Mapping[str, Any]) -> FlagOverrides:
    return FlagOverrides(**{name: value for name, value in values.items() if name in _OVERRIDE_FIELDS})


_OVERRIDE_FIELDS: Final = frozenset(FlagOverrides.__struct_fields__)
