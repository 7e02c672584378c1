"""The server's internal client, used for its own subscriptions and publishes.

Its operations are logged only with `trace_verbose`, in the format of nats-server's system client.
"""

from __future__ import annotations

from typing import Final

from natsfleet.shared.config.options.node import LogOptions
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.quote import quote

PREFIX: Final = "SYSTEM - <<-"
_BLOCK_END_BYTES: Final = 4
"""Length of the CRLFs that terminate a header block, which traces omit."""


class SystemClient:
    """Subscribes and publishes on behalf of the server."""

    __slots__ = ("_engine", "_log", "_options")

    def __init__(self, *, engine: ForwardingEngine, log: Logger, options: LogOptions) -> None:
        self._engine = engine
        self._log = log
        self._options = options

    def reload(self, options: LogOptions) -> None:
        """Apply new log options."""
        self._options = options

    def subscribe(self, *, account: int, subject: str, tag: int) -> None:
        """Subscribe to `subject`. Messages arrive as `Delivery` events with `tag`."""
        if self._options.trace_verbose:
            self._log.trace(f"{PREFIX} [SUB {subject}  {tag}]")
        self._engine.subscribe(account=account, subject=subject.encode(), tag=tag)

    def unsubscribe(self, tag: int) -> None:
        """End the subscription with `tag`."""
        if self._options.trace_verbose:
            self._log.trace(f"{PREFIX} [UNSUB {tag}]")
        self._engine.unsubscribe(tag)

    def publish(self, *, account: int, subject: bytes, reply: bytes = b"", headers: bytes = b"", body: bytes) -> None:
        """Publish a message in `account`."""
        self._trace_publish(subject, headers, body)
        self._engine.publish([Message(account, subject, body, reply, headers)])

    def publish_report(self, *, account: int, subject: bytes, body: bytes) -> None:
        """Publish on a subject that the account has configured. The message follows its service imports."""
        self._trace_publish(subject, b"", body)
        self._engine.publish_report(account, subject, body)

    def _trace_publish(self, subject: bytes, headers: bytes, body: bytes) -> None:
        if self._options.trace_verbose:
            self._log.trace(f"{PREFIX} [PUB {subject.decode(errors='replace')}  {len(headers) + len(body)}]")
            payload = traced_payload(headers=headers, body=body, options=self._options)
            if payload:
                self._log.trace(f"{PREFIX} {format_payload(payload)}")


def traced_payload(*, headers: bytes, body: bytes, options: LogOptions) -> bytes:
    """Return the bytes to trace, honoring `trace_headers` and `max_traced_msg_len`."""
    payload = headers[:-_BLOCK_END_BYTES] if options.trace_headers else headers + body
    max_len = options.max_traced_msg_len
    return payload[:max_len] + b"..." if 0 < max_len < len(payload) else payload


def format_payload(payload: bytes) -> str:
    """Format a payload for the trace log."""
    return f"MSG_PAYLOAD: [{quote(payload)}]"
