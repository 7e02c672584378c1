"""Syslog message formatting.

Local messages use the daemon facility and the traditional timestamp. Like nats-server, remote messages use facility 0,
an RFC 3339 timestamp and the hostname. Control characters are escaped so that each line is one record over TCP.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal
from urllib.parse import urlsplit

from msgspec import Struct

from natsfleet.shared.telemetry.log import Level, sanitize_line

LOCAL_PATHS: Final = ("/dev/log", "/var/run/syslog", "/var/run/log")
_FACILITY_DAEMON: Final = 3 << 3
_SEVERITIES: Final[dict[Level, int]] = {"INF": 5, "DBG": 7, "WRN": 4, "ERR": 3, "FTL": 2, "TRC": 5}
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


class SyslogUrlError(ValueError):
    """A remote syslog URL is malformed or has an unknown scheme."""


class SyslogTarget(Struct, frozen=True, kw_only=True):
    """A remote syslog destination: a UDP or TCP address, or a Unix socket path."""

    network: Literal["udp", "tcp", "unix", "unixgram"]
    host: str = ""
    port: int = 514
    path: str = ""


def parse_target(url: str) -> SyslogTarget:
    """Parse a `remote_syslog` URL such as `udp://localhost:514` or `unix:///dev/log`, or raise SyslogUrlError."""
    try:
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port or 514
    except ValueError as error:
        raise SyslogUrlError(str(error)) from error
    match parts.scheme:
        case "udp" | "tcp" as network:
            return SyslogTarget(network=network, host=host, port=port)
        case "unix" | "unixgram" as network:
            return SyslogTarget(network=network, path=parts.path)
        case other:
            raise SyslogUrlError(f'invalid network type: "{other}"')


def local_frame(*, level: Level, text: str, fields: Sequence[int], ident: str, pid: int) -> bytes:
    """Format `<PRI>Nov 24 09:02:45 ident[pid]: text` for the local daemon."""
    _, month, day, hour, minute, second = fields[:6]
    stamp = f"{_MONTHS[month - 1]} {day:2} {hour:02}:{minute:02}:{second:02}"
    priority = _FACILITY_DAEMON | _SEVERITIES[level]
    return f"<{priority}>{stamp} {ident}[{pid}]: {sanitize_line(text)}\n".encode(errors="backslashreplace")


def remote_frame(*, level: Level, text: str, utc: Sequence[int], host: str, ident: str, pid: int) -> bytes:
    """Format `<PRI>RFC3339 host ident[pid]: text` for a remote daemon. `utc` is a broken-down UTC time."""
    year, month, day, hour, minute, second = utc[:6]
    stamp = f"{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z"
    line = f"<{_SEVERITIES[level]}>{stamp} {host} {ident}[{pid}]: {sanitize_line(text)}\n"
    return line.encode(errors="backslashreplace")
