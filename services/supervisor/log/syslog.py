"""A non-blocking connection to a local or remote syslog daemon, which reconnects at most once a second.

Only the first connection blocks, as in nats-server: for name resolution, and up to `CONNECT_TIMEOUT_S` to connect.
Unsent frames wait in a bounded queue and are dropped and counted when it is full.
"""

from __future__ import annotations

import os
import socket
import time
from collections import deque
from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.telemetry.log import SUPERVISOR, Level, Origin
from natsfleet.shared.telemetry.log_stream import LogTargetError
from natsfleet.shared.telemetry.syslog import (
    LOCAL_PATHS,
    SyslogTarget,
    SyslogUrlError,
    local_frame,
    parse_target,
    remote_frame,
)

PENDING_FRAMES_MAX: Final = 1_024
RECONNECT_DELAY_NS: Final = 1_000_000_000
CONNECT_TIMEOUT_S: Final = 2.0


class Endpoint(Struct, frozen=True, kw_only=True):
    """A resolved address of the syslog daemon. `is_local` selects the frame format."""

    family: int
    kind: int
    address: Any
    is_local: bool

    def connect(self, *, timeout_s: float) -> socket.socket:
        """Return a non-blocking socket.

        With a timeout of 0, the connection may still be in progress. Raises OSError.
        """
        sock = socket.socket(self.family, self.kind)
        try:
            sock.settimeout(timeout_s)
            try:
                sock.connect(self.address)
            except BlockingIOError:
                pass
            sock.setblocking(False)
        except OSError:
            sock.close()
            raise
        return sock


def connect_syslog(url: str, *, ident: str, pid: int) -> SyslogConnection:
    """Connect to the daemon at `url`, or to the local daemon if `url` is empty. Raises LogTargetError."""
    try:
        target = parse_target(url) if url else None
    except SyslogUrlError as error:
        raise LogTargetError(f"error {error}") from error
    failure = "Unix syslog delivery error"
    try:
        for endpoint in _local_endpoints() if target is None else _resolve_endpoints(target):
            try:
                sock = endpoint.connect(timeout_s=CONNECT_TIMEOUT_S)
            except OSError as error:
                failure = failure if target is None else _format_dial_error(target, error)
                continue
            return SyslogConnection(endpoint, sock, ident=ident, pid=pid)
    except OSError as error:
        failure = failure if target is None else _format_dial_error(target, error)
    raise LogTargetError(f'error connecting to syslog: "{failure}"')


class SyslogConnection:
    """A `LogTarget` that sends lines to a syslog daemon."""

    def __init__(self, endpoint: Endpoint, sock: socket.socket, *, ident: str, pid: int) -> None:
        self._endpoint = endpoint
        self._socket: socket.socket | None = sock
        self._ident = ident
        self._pid = pid
        self._host = socket.gethostname() or "localhost"
        self._pending: deque[bytes] = deque()
        self._dropped = 0
        self._retry_at_ns = 0

    def write(self, level: Level, text: str, *, now_ns: int, origin: Origin = SUPERVISOR) -> None:
        """Send or queue a line. A frame has no place for the `origin`."""
        if len(self._pending) >= PENDING_FRAMES_MAX:
            self._dropped += 1
            return
        second = now_ns // 1_000_000_000
        if self._endpoint.is_local:
            fields = time.localtime(second)
            frame = local_frame(level=level, text=text, fields=fields, ident=self._ident, pid=self._pid)
        else:
            utc = time.gmtime(second)
            frame = remote_frame(level=level, text=text, utc=utc, host=self._host, ident=self._ident, pid=self._pid)
        self._pending.append(frame)
        self.flush()

    def flush(self) -> None:
        """Reconnect if necessary, then send as many queued frames as possible without blocking."""
        self._reconnect()
        while self._socket is not None and self._pending:
            frame = self._pending[0]
            try:
                sent = self._socket.send(frame)
            except BlockingIOError:
                return
            except OSError:
                self.close()
                self._retry_at_ns = time.monotonic_ns() + RECONNECT_DELAY_NS
                return
            if sent < len(frame):
                self._pending[0] = frame[sent:]
                return
            self._pending.popleft()

    def pending_fileno(self) -> int | None:
        """Return the socket's descriptor if it is connected and frames are queued."""
        return self._socket.fileno() if self._socket is not None and self._pending else None

    def take_dropped(self) -> int:
        """Return and reset the number of dropped frames. Return 0 while disconnected or backed up."""
        if self._socket is None or self._pending:
            return 0
        dropped, self._dropped = self._dropped, 0
        return dropped

    def reopen(self, *, now_ns: int) -> bool:
        """Return False: there is no file to reopen."""
        return False

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _reconnect(self) -> None:
        if self._socket is not None or time.monotonic_ns() < self._retry_at_ns:
            return
        try:
            self._socket = self._endpoint.connect(timeout_s=0.0)
        except OSError:
            self._retry_at_ns = time.monotonic_ns() + RECONNECT_DELAY_NS


def _local_endpoints() -> list[Endpoint]:
    return [
        Endpoint(family=socket.AF_UNIX, kind=kind, address=path, is_local=True)
        for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM)
        for path in LOCAL_PATHS
    ]


def _resolve_endpoints(target: SyslogTarget) -> list[Endpoint]:
    kind = socket.SOCK_STREAM if target.network in ("tcp", "unix") else socket.SOCK_DGRAM
    if target.path:
        return [Endpoint(family=socket.AF_UNIX, kind=kind, address=target.path, is_local=False)]
    addresses = socket.getaddrinfo(target.host or "localhost", target.port, type=kind)
    return [
        Endpoint(family=family, kind=kind, address=address, is_local=False) for family, _, _, _, address in addresses
    ]


def _format_dial_error(target: SyslogTarget, error: OSError) -> str:
    address = target.path or f"{target.host}:{target.port}"
    text = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
    return f"dial {target.network} {address}: {text[:1].lower()}{text[1:]}"
