"""With `require_login`, a user sees a page only if they may send the request that returns the same information."""

from __future__ import annotations

from typing import Final

from natsfleet.monitor.console.access.sessions import Session

_CONNECTIONS: Final = "$SYS.REQ.ACCOUNT.PING.CONNZ"
_ALL_CONNECTIONS: Final = "$SYS.REQ.SERVER.PING.CONNZ"
_STREAMS: Final = "$JS.API.STREAM.LIST"


async def may_see_everything(session: Session, *, is_system: bool) -> bool:
    """Return whether a user may see all pages and endpoints."""
    if not session.is_operator:
        return False
    if is_system:
        return await session.may_publish(_ALL_CONNECTIONS)
    return await session.may_publish(_CONNECTIONS) and await session.may_publish(_STREAMS)


async def find_missing_permission(session: Session, *, page: str, stream: str, name: str) -> str:
    """Return a subject that a page of the user's account needs and the user may not publish to, or an empty string."""
    for subject in _list_subjects(page=page, stream=stream, name=name):
        if not await session.may_publish(subject):
            return subject
    return ""


def _list_subjects(*, page: str, stream: str, name: str) -> list[str]:
    match page:
        case "runbook":
            return []
        case "streams" | "buckets" | "storage":
            return [_STREAMS]
        case "stream":
            return [f"$JS.API.STREAM.INFO.{stream}"]
        case "consumer":
            return [f"$JS.API.CONSUMER.INFO.{stream}.{name}"]
        case "connections" | "closed" | "connection" | "sessions" | "session":
            return [_CONNECTIONS]
        case _:
            return [_CONNECTIONS, _STREAMS]
