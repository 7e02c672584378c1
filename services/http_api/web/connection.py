"""uvicorn's connection on httptools, with limits on slow and large input, and with less work for each request."""

from __future__ import annotations

import asyncio
from typing import Any, Final
from urllib.parse import unquote

import httptools
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol, RequestResponseCycle

from natsfleet.http_api.web.headers import PREFIX
from natsfleet.http_api.web.problems import PROBLEM_FIELD, Problem, ProblemType
from natsfleet.shared.linux.sockets import count_acked_bytes
from natsfleet.shared.net.web_server import TLS_STATE

CONNECTION_STATE: Final = "connection"
"""The key of the `ApiConnection` in the `state` of its requests."""
CONNECTIONS_MAX: Final = 10_000
HEAD_BYTES_MAX: Final = 128 << 10
BUFFERED_BODY_BYTES: Final = 128 << 10
CHECK_S: Final = 5.0
FIRST_REQUEST_CHECKS: Final = 2
QUIET_CHECKS_MAX: Final = 15
"""A connection ends after this many checks without a request, without more of a body, or without the client reading."""

_SAFETY_FIELDS: Final = (
    b"Cache-Control: no-store\r\n"
    b"X-Content-Type-Options: nosniff\r\n"
    b"Content-Security-Policy: default-src 'none'; sandbox\r\n"
    b"Cross-Origin-Resource-Policy: same-origin\r\n"
)
_WITHOUT_BODY: Final = (204, 304)
_CLOSE_FIELD: Final = b"Connection: close\r\n"


class ApiConnection(HttpToolsProtocol):
    """Serves one request at a time. The application answers with `respond`, or begins with `start_response`.

    `fields` are header lines with their line ends.
    """

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.app_state = {CONNECTION_STATE: self, TLS_STATE: transport.get_extra_info("ssl_object")}
        self.caller: object = None
        """What the application remembers of the last request's sender."""
        self._running: RequestResponseCycle = self.cycle
        self._task: asyncio.Task[None] | None = None
        self._cancels_task = False
        self._is_in_head = False
        self._is_upgrade = False
        self._closes_after_body = False
        self._is_chunked = False
        self._unparsed_bytes = 0
        self._acked_bytes = 0
        self._quiet_checks = QUIET_CHECKS_MAX - FIRST_REQUEST_CHECKS
        self._timer = self.loop.call_later(CHECK_S, self._check_progress)
        if len(self.connections) > CONNECTIONS_MAX:
            self._make_room()

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        super().connection_lost(exc)
        if self._is_serving():
            self._running.disconnected = True
            self._running.message_event.set()
        if self._task is not None and self._cancels_task:
            self._task.cancel()
        self.pipeline.clear()
        self.caller = None

    def _is_serving(self) -> bool:
        return self._task is not None and not self._running.response_complete

    def _make_room(self) -> None:
        for other in self.connections:
            if isinstance(other, ApiConnection) and other is not self and not other._is_serving():
                self.connections.discard(other)
                other.transport.abort()
                return
        self._refuse(Problem(ProblemType.UNAVAILABLE, f"the HTTP API already has {CONNECTIONS_MAX} connections"))

    def _check_progress(self) -> None:
        waits_for_body = self._is_serving() and self._running.more_body and not self.flow.read_paused
        is_working = self._is_serving() and not waits_for_body and not self.flow.write_paused
        if is_working or self._has_read_more():
            self._quiet_checks = 0
        elif self._quiet_checks >= QUIET_CHECKS_MAX:
            self.transport.abort()
            return
        self._quiet_checks += 1
        self._timer = self.loop.call_later(CHECK_S, self._check_progress)

    def _has_read_more(self) -> bool:
        """The kernel buffers megabytes, so a slow client can read for minutes before writing resumes."""
        tcp = self.transport.get_extra_info("socket")
        if self._task is None or tcp is None:
            return False
        before = self._acked_bytes
        self._acked_bytes = count_acked_bytes(tcp)
        return self._acked_bytes > before

    def resume_writing(self) -> None:
        self._quiet_checks = 0
        super().resume_writing()

    # Input

    def data_received(self, data: bytes) -> None:
        self._unparsed_bytes += len(data)
        while data:
            try:
                self.parser.feed_data(data)
                break
            except httptools.HttpParserUpgrade as upgrade:
                data = self._decline_upgrade() + data[upgrade.args[0] :]
            except httptools.HttpParserError:
                self._refuse(Problem(ProblemType.INVALID, "the request is not valid HTTP/1.1"))
                return
        if self._unparsed_bytes > HEAD_BYTES_MAX:
            self._refuse(Problem(ProblemType.HEADERS_TOO_LARGE, f"the headers exceed {HEAD_BYTES_MAX} bytes"))

    def _decline_upgrade(self) -> bytes:
        """Return the head without `Upgrade`, for a new parser. The old one has taken the body for another protocol."""
        method = self.parser.get_method()
        self.parser = httptools.HttpRequestParser(self)
        self._is_upgrade = False
        fields = b"".join(b"%b: %b\r\n" % header for header in self.headers if header[0] != b"upgrade")
        return b"%b %b HTTP/1.1\r\n%b\r\n" % (method, self.url, fields)

    def _refuse(self, problem: Problem) -> None:
        if not self._is_serving() and not self.transport.is_closing():
            body = problem.encode()
            self.transport.write(self._build_head(problem.status, PROBLEM_FIELD + _CLOSE_FIELD, len(body)) + body)
        self.transport.close()

    def on_message_begin(self) -> None:
        self._is_in_head = True
        self.url = b""
        self.expect_100_continue = False
        self.headers = []

    def on_header(self, name: bytes, value: bytes) -> None:
        """Ignore trailers, which a proxy does not check, and keep the case of the names that go into a message."""
        if not self._is_in_head:
            return
        lower = name.lower()
        if lower.startswith(PREFIX):
            lower = PREFIX + name[len(PREFIX) :]
        elif lower == b"expect":
            self.expect_100_continue = value.lower() == b"100-continue"
        self.headers.append((lower, value))

    def on_headers_complete(self) -> None:
        self._is_in_head = False
        self._unparsed_bytes = 0
        if not self.parser.should_upgrade():
            self._begin_request()
        elif self.parser.get_method() == b"CONNECT":
            raise ValueError("CONNECT is for proxies")
        else:
            self._is_upgrade = True

    def _begin_request(self) -> None:
        """Do what uvicorn does, without the parts of the scope that the application does not read."""
        url = httptools.parse_url(self.url)
        path = url.path.decode("ascii")
        version = self.parser.get_http_version()
        scope: Any = {
            "type": "http",
            "http_version": version,
            "server": self.server,
            "client": self.client,
            "headers": self.headers,
            "state": self.app_state,
            "method": self.parser.get_method().decode(),
            "path": unquote(path) if "%" in path else path,
            "raw_path": url.path,
            "query_string": url.query or b"",
        }
        is_busy = self._is_serving()
        self.cycle = RequestResponseCycle(
            scope=scope,
            transport=self.transport,
            flow=self.flow,
            logger=self.logger,
            access_logger=self.access_logger,
            access_log=False,
            default_headers=self.server_state.default_headers,
            message_event=asyncio.Event(),
            expect_100_continue=self.expect_100_continue,
            keep_alive=version != "1.0" and self.parser.should_keep_alive(),
            on_response=self.on_response_complete,
        )
        if is_busy:
            self.flow.pause_reading()
            self.pipeline.appendleft((self.cycle, self.app))
        else:
            self._start_asgi_task(self.cycle, self.app)

    def on_body(self, body: bytes) -> None:
        self._unparsed_bytes = 0
        cycle = self.cycle
        if cycle.response_complete:
            return
        self._quiet_checks = 0
        cycle.body += body
        if len(cycle.body) > BUFFERED_BODY_BYTES:
            self.flow.pause_reading()
        cycle.message_event.set()

    def on_message_complete(self) -> None:
        if self._is_upgrade:
            return
        self.cycle.more_body = False
        self.cycle.message_event.set()
        if self._closes_after_body:
            self.transport.close()

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: Any) -> None:
        """The application handles its own errors."""
        self._running = cycle
        self._quiet_checks = 0
        self._cancels_task = False
        self._task = self.loop.create_task(app(cycle.scope, cycle.receive, cycle.send))

    def take_whole_body(self) -> bytes | None:
        """Return the request's body if all of it has arrived. Call this before ASGI's `receive`."""
        return None if self._running.more_body else bytes(self._running.body)

    def cancel_if_closed(self) -> None:
        """Have the request's task cancelled when the client leaves. Any other request runs to its end."""
        if self._running.disconnected:
            raise asyncio.CancelledError
        self._cancels_task = True

    # Output

    def _build_head(self, status: int, fields: bytes, length: int | None) -> bytes:
        if status in _WITHOUT_BODY:
            framing = b""
        elif length is None:
            framing = b"Transfer-Encoding: chunked\r\n" if self._is_chunked else b""
        else:
            framing = b"Content-Length: %d\r\n" % length
        date = b"%b: %b\r\n" % self.server_state.default_headers[0] if self.server_state.default_headers else b""
        return b"".join((STATUS_LINE[status], date, _SAFETY_FIELDS, framing, fields, b"\r\n"))

    def _begin(self, status: int, fields: bytes, length: int | None) -> bytes:
        cycle = self._running
        cycle.response_started = True
        if cycle.waiting_for_100_continue and cycle.more_body:
            cycle.keep_alive = False  # The client may or may not send the body now.
        return self._build_head(status, fields if cycle.keep_alive else fields + _CLOSE_FIELD, length)

    def respond(self, status: int, fields: bytes, body: bytes, *, length: int | None = None) -> None:
        """Write a whole response at once. `length` is for the response to HEAD."""
        cycle = self._running
        head = self._begin(status, fields, len(body) if length is None else length)
        if not self.transport.is_closing():
            self.transport.writelines((head, body) if body and cycle.scope["method"] != "HEAD" else (head,))
        self._complete(cycle)

    def _complete(self, cycle: RequestResponseCycle) -> None:
        cycle.response_complete = True
        if cycle.keep_alive:
            self.on_response_complete()
        elif cycle.more_body and not self.transport.is_closing():
            # Closing with unread input would reset the connection, and the client could lose the response.
            self._closes_after_body = True
            self.flow.resume_reading()
        else:
            self.transport.close()

    def start_response(self, status: int, fields: bytes, length: int | None) -> None:
        """Write the head of a response whose body follows in pieces. A proxy may speak HTTP/1.0, which has no chunks."""
        self._is_chunked = length is None and self._running.scope["http_version"] != "1.0"
        self._write(self._begin(status, fields, length))

    async def write_piece(self, data: bytes) -> None:
        if self.flow.write_paused:
            await self.flow.drain()
        if data:
            self._write(b"%x\r\n%b\r\n" % (len(data), data) if self._is_chunked else data)

    def finish_response(self) -> None:
        if self._is_chunked:
            self._write(b"0\r\n\r\n")
        self._complete(self._running)

    def _write(self, data: bytes) -> None:
        if not self.transport.is_closing():
            self.transport.write(data)

    def on_response_complete(self) -> None:
        """Unlike uvicorn, set no timer, and read nothing more while pipelined requests wait."""
        self._quiet_checks = 0
        self._cancels_task = False
        if self.transport.is_closing():
            return
        if self.pipeline:
            self._start_asgi_task(*self.pipeline.pop())
        if not self.pipeline:
            self.flow.resume_reading()
