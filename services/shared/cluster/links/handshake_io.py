"""Runs a sans-IO handshake over a connection, with a time limit for each step."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import trio

from natsfleet.shared.cluster.links.dial import LinkError
from natsfleet.shared.cluster.links.handshake import CheckPassword, Handshake, Request, StartCompression, StartTls
from natsfleet.shared.config.options.cluster import DEFAULT_RTT_THRESHOLDS_NS
from natsfleet.shared.net.layered_stream import LayeredStream
from natsfleet.shared.net.password_checks import password_checks
from natsfleet.shared.wire.lines import encode_line, escape

STEP_TIMEOUT_S: Final = 2.0
"""The default time for the peer to answer, beyond the allowance for the link's round trip."""
STEPS_MAX: Final = 4
"""No handshake has more steps, so a peer gains nothing by asking for further PONGs."""
LINGER_S: Final = 0.2
"""Time allowed for a rejected peer to read the -ERR."""
TIMED_OUT: Final = "handshake timed out"

_Outcome = TypeVar("_Outcome")


async def run_handshake(
    stream: LayeredStream,
    handshake: Handshake[_Outcome],
    *,
    timeout_ns: int | None = None,
    first_timeout_ns: int | None = None,
    rtt_thresholds_ns: Sequence[int] = DEFAULT_RTT_THRESHOLDS_NS,
    start_tls: Callable[[bytes], Awaitable[None]] | None = None,
    received: bytes = b"",
) -> _Outcome | None:
    """Return the outcome, or None if a step has timed out. Raise LinkError or OSError if the connection fails.

    A step begins whenever this side sends something, and has `timeout_ns`. The wait before that has `first_timeout_ns`.
    `received` is input that has been read already.
    """
    timeout_s = STEP_TIMEOUT_S if timeout_ns is None else timeout_ns / 1e9
    steps = 0

    async def send(data: bytes) -> None:
        nonlocal steps
        if data and steps < STEPS_MAX:
            steps += 1
            limit.restart(stream.step_timeout_s(timeout_s))
        await stream.send(data)

    def end_if_gone() -> None:
        if stream.has_hung_up():
            limit.scope.cancel()

    with stream.step_limit(timeout_s if first_timeout_ns is None else first_timeout_ns / 1e9) as limit:
        step: _Outcome | Request | None = handshake.receive(received) if received else None
        while True:
            output, handshake.output = handshake.output, b""
            await send(output)
            if step is None:
                if not (data := await stream.recv()):
                    raise LinkError("the peer closed the connection")
                step = handshake.receive(data)
            elif isinstance(step, StartTls):
                assert start_tls is not None, "the caller of a handshake that starts TLS provides for it"
                await start_tls(step.received)  # TLS has a time limit of its own.
                limit.restart(stream.step_timeout_s(timeout_s))
                step = handshake.on_tls_established()
            elif isinstance(step, StartCompression):
                data = stream.start_compression(step.mode, rtt_thresholds_ns, step.received)
                handshake.on_compression_started(stream.compression)
                await send(step.info_line)
                step = handshake.receive(data)
            elif isinstance(step, CheckPassword):
                step = handshake.on_password_checked(await run_password_check(step, on_late=end_if_gone))
            else:
                return step
    return None


async def run_password_check(check: CheckPassword, *, on_late: Callable[[], None] = lambda: None) -> bool:
    return await password_checks().matches(stored=check.hash, provided=check.password, on_late=on_late, is_urgent=True)


async def send_error(stream: LayeredStream, text: str) -> None:
    """Send `text` as -ERR unless it is empty, and briefly wait for the peer to close."""
    if not text:
        return
    try:
        with trio.move_on_after(LINGER_S):
            await stream.send(encode_line(f"-ERR '{escape(text)}'"))
            await stream.send_eof()
            # Drain input: closing with unread data resets the connection, and the peer could lose the -ERR.
            while await stream.recv():
                pass
    except OSError:
        pass  # The peer has already disconnected.
