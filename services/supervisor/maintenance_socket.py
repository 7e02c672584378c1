"""The supervisor's end of the maintenance socket. Nothing here waits for a tool."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hmac import compare_digest
from typing import Final, NamedTuple

import msgspec

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.linux.sockets import bind_datagram_socket, receive_datagram
from natsfleet.shared.process.maintenance import LINK_ROLE, MaintenanceKey, ReloadResponse
from natsfleet.shared.process.role_plan import NATS_LISTENER, Identity
from natsfleet.shared.role_link.fd_passing import pass_link
from natsfleet.supervisor.lifecycle.signals import HANDLED_SIGNALS
from natsfleet.supervisor.log.writer import LogWriter
from natsfleet.supervisor.node.state import Node
from natsfleet.supervisor.reload.coordinator import ReloadCoordinator
from natsfleet.supervisor.status_files import format_monitor_url

COMPARISON_TIMEOUT_S: Final = 60
_REQUEST_BYTES_MAX: Final = 128


class _Received(NamedTuple):
    request: bytes
    response: socket.socket


class MaintenanceSocket:
    """Serves tools that can read the key file and run as this user or as root. Raises OSError if it cannot listen."""

    def __init__(self, node: Node, identity: Identity, *, reloads: ReloadCoordinator, log: LogWriter) -> None:
        self._node = node
        self._identity = identity
        self._reloads = reloads
        self._log = log
        client_listener = node.listeners.get(NATS_LISTENER)
        self.key = MaintenanceKey(
            address=f"natsfleet-maintenance-{os.urandom(12).hex()}",
            token=os.urandom(24).hex(),
            server_name=identity.server_name,
            pid=node.pid,
            port=client_listener.port if client_listener else 0,
            monitor_url=format_monitor_url(reloads.options, node),
            monitor_token=identity.monitor_token,
        )
        self._socket = bind_datagram_socket(self.key.address)

    def fileno(self) -> int:
        return self._socket.fileno()

    def serve(self, *, is_serving: bool) -> None:
        """Handle one request. A tool whose request is dropped sees its socket close."""
        try:
            if (received := self._receive()) is None:
                return
            with received.response as response:
                if received.request == b"link" and self._node.rendezvous:
                    response.sendall(self._format_info(self._reloads.options))
                    pass_link(self._node.rendezvous[1].role_end, LINK_ROLE, response)
                elif received.request == b"changes":
                    _respond_from_child(response, self._reloads.reloader.compare_with_files)
                elif received.request == b"reload" and is_serving:
                    self._reloads.reload(partial(_report_reload, response.dup()))
        except OSError as error:
            self._log.write("WRN", f"Cannot serve a request on the maintenance socket: {error}")

    def _receive(self) -> _Received | None:
        try:
            text, uid, descriptors = receive_datagram(self._socket, bytes_max=_REQUEST_BYTES_MAX)
        except BlockingIOError:
            return None
        try:
            token, _, request = text.partition(b" ")
            if uid not in (0, os.geteuid()) or not compare_digest(token, self.key.token.encode()) or not descriptors:
                return None  # Any local user can send a datagram, so it is not worth a log line.
            response = socket.socket(fileno=descriptors[0])
            del descriptors[0]
            response.setblocking(False)
            return _Received(request, response)
        finally:
            for fd in descriptors:
                os.close(fd)

    def _format_info(self, options: Options) -> bytes:
        info = {
            "server_id": self._identity.server_id,
            "max_payload": options.max_payload_bytes,
            "jetstream": options.jetstream is not None,
            "domain": options.js_domain.name,
            "cluster": options.cluster.name if options.cluster else "",
        }
        return b"INFO " + msgspec.json.encode(info) + b"\r\n"


def _report_reload(response: socket.socket, error: str) -> None:
    with response, suppress(OSError):  # the tool has left
        response.sendall(msgspec.json.encode(ReloadResponse(error.encode(errors="replace").decode())))


def _respond_from_child(response: socket.socket, compute: Callable[[], msgspec.Struct]) -> None:
    """Compute and send a response in a child process, which may load the engine and wait for the tool."""
    if os.fork():
        return
    try:
        signal.set_wakeup_fd(-1)
        for signum in HANDLED_SIGNALS:
            signal.signal(signum, signal.SIG_DFL)
        signal.alarm(COMPARISON_TIMEOUT_S)
        # The node's listeners must close when the supervisor closes them.
        os.closerange(3, response.fileno())
        os.closerange(response.fileno() + 1, os.sysconf("SC_OPEN_MAX"))
        response.setblocking(True)
        response.sendall(msgspec.json.encode(compute()))
    finally:
        os._exit(0)  # After a failure the tool reports that it got no response.
