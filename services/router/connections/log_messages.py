"""Log messages for closed connections and permission violations."""

from __future__ import annotations

from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason
from services.shared.wire.quote import quote

_SLOW = (CloseReason.SLOW_CONSUMER_PENDING_BYTES, CloseReason.SLOW_CONSUMER_WRITE_DEADLINE)
_QUIET = (CloseReason.CLIENT_CLOSED, CloseReason.READ_ERROR, CloseReason.WRITE_ERROR)


def log_closed(log: Logger, *, prefix: str, reason: CloseReason, detail: str) -> None:
    """Log the close at debug level, and any error detail at a level that depends on the reason."""
    if not detail and not log.debug_enabled:
        return
    if detail:
        if reason is CloseReason.WRITE_ERROR:
            detail = f"Error flushing: {detail}"
        if reason in _SLOW:
            log.info(f"{prefix} - {detail}")
        elif reason in _QUIET or reason is CloseReason.STALE_CONNECTION:
            log.debug(f"{prefix} - {detail}")
        else:
            log.error(f"{prefix} - {detail}")
    log.debug(f"{prefix} - Client connection closed: {reason.text}")


def format_violation(kind: str, subject: bytes, queue: bytes, sid: bytes) -> str:
    """Format a permission violation for the log."""
    quoted = quote(subject)
    match kind:
        case "publish":
            return f"Publish Violation - Subject {quoted}"
        case "reply":
            return f"Publish Violation - Reply {quoted}"
        case _:
            group = f", Queue: {quote(queue)}" if queue else ""
            return f"Subscription Violation - Subject {quoted}{group}, SID {sid.decode(errors='replace')}"
