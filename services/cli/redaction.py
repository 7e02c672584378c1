"""Redact secrets from the process arguments, which any local user can read."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from natsfleet.shared.linux.process import read_arguments, set_arguments

SECRET_FLAGS: Final = frozenset({"user", "pass", "auth"})
URL_FLAGS: Final = frozenset({"cluster", "cluster_listen", "routes"})
REDACTED: Final = "[REDACTED]"
REDACTED_USER: Final = "_REDACTED_"
TOOL_SECRET_SUFFIXES: Final = ("-password", "-token", "-user")
"""A user without a password is a token."""
TOOL_REDACTED: Final = "*"
"""A command line cannot grow, so a longer text could cut off its end."""


def redact_arguments(argv: Sequence[str]) -> list[str]:
    """Return `argv` with secret flag values and URL credentials redacted."""
    redacted: list[str] = []
    pending = ""
    for argument in argv:
        if pending:
            redacted.append(_redact_value(pending, argument))
            pending = ""
            continue
        flag, has_value, value = argument.partition("=")
        name = flag.removeprefix("-").removeprefix("-") if flag.startswith("-") else ""
        if name not in SECRET_FLAGS and name not in URL_FLAGS:
            redacted.append(argument)
        elif has_value:
            redacted.append(f"{flag}={_redact_value(name, value)}")
        else:
            redacted.append(argument)
            pending = name
    return redacted


def redact_tool_arguments(argv: Sequence[str]) -> list[str]:
    """Return a tool's `argv` without the values of its secret flags, and without the credentials of any URL."""
    redacted: list[str] = []
    is_secret = False
    for argument in argv:
        flag, has_value, _ = argument.partition("=")
        is_secret_flag = flag.startswith("--") and flag.endswith(TOOL_SECRET_SUFFIXES)
        if is_secret:
            redacted.append(TOOL_REDACTED)
        elif is_secret_flag and has_value:
            redacted.append(f"{flag}={TOOL_REDACTED}")
        else:
            redacted.append(",".join(_redact_url(url, TOOL_REDACTED) for url in argument.split(",")))
        is_secret = is_secret_flag and not has_value
    return redacted


def hide_arguments(redact: Callable[[Sequence[str]], list[str]]) -> None:
    """Replace the command line that other processes see. `sys.argv` stays as it is."""
    visible = read_arguments()
    redacted = redact(visible)
    if redacted != visible:
        set_arguments(redacted)


def _redact_value(flag: str, value: str) -> str:
    if flag in SECRET_FLAGS:
        return REDACTED
    return ",".join(_redact_url(url, REDACTED_USER) for url in value.split(","))


def _redact_url(url: str, replacement: str) -> str:
    scheme, separator, rest = url.partition("://")
    if not separator:
        return url
    authority, slash, path = rest.partition("/")
    credentials, at, host = authority.rpartition("@")
    if not at or not credentials:
        return url
    return f"{scheme}://{replacement}@{host}{slash}{path}"
