"""A real forwarding engine in the test's process, whose work is finished whenever a call returns."""

import socket

from natsfleet.shared.engine.limits import engine_limits
from natsfleet.shared.engine.native import ForwardingEngine

CHUNK_BYTES = 16 << 10
"""The engine takes this much with one read."""


class SteppedEngine:
    """Forwards every other call to the engine. The test holds the client's end of each connection."""

    def __init__(self, options):
        self._engine = ForwardingEngine(engine_limits(options, memory_bytes=1 << 30), seed=1, io_threads=0)
        self._sockets = {}

    def __getattr__(self, name):
        return getattr(self._engine, name)

    def __del__(self):
        self._engine.stop()
        for each in self._sockets.values():
            each.close()

    def settle(self):
        """Wait until the engine has read its input and written its output.

        A query returns during a turn of the engine's loop, so a whole turn lies between the first and the third.
        """
        for _ in range(3):
            self._engine.totals()

    def open(self, admission):
        """Hand a new connection over, and return its ID."""
        self._sockets[admission.cid], theirs = socket.socketpair()
        self._engine.adopt(theirs.detach(), admission)
        return admission.cid

    def dial(self, address):
        """Connect to a listener of the engine, and return the connection's ID."""
        known = set(self._engine.client_ids())
        client = socket.create_connection(address, timeout=10)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.recv(1, socket.MSG_PEEK)
        client.settimeout(None)
        cid = max(set(self._engine.client_ids()) - known, default=-len(self._sockets))
        self._sockets[cid] = client
        return cid

    def feed(self, cid, data):
        for start in range(0, len(data), CHUNK_BYTES):
            try:
                self._sockets[cid].sendall(data[start : start + CHUNK_BYTES])
            except ConnectionError:
                return  # The engine has closed the connection, which `take_output` shows.
            self.settle()

    def take_output(self, cid):
        """Return what the engine has sent, or None once the connection has ended and nothing is left."""
        self.settle()
        try:
            return self._sockets[cid].recv(1 << 22, socket.MSG_DONTWAIT) or None
        except BlockingIOError:
            return b""
        except ConnectionResetError:
            return None

    def disconnect(self, cid):
        self._sockets.pop(cid).close()
        self.settle()
