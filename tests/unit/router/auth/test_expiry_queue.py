"""The JWT expiry queue."""

from __future__ import annotations

import sys

from natsfleet.router.auth.directory import Account, ConnectionType, JwtCredentials, ListenerKind, User, UserKind
from natsfleet.router.auth.expiry_queue import ExpiryQueue
from natsfleet.router.auth.result import ANONYMOUS, Authorized, ConnectionLimits


def authorized_until(expires_ns: int | None) -> Authorized:
    """Build an authorization that expires at `expires_ns`."""
    credentials = JwtCredentials(
        jwt="",
        issuer="",
        max_payload_bytes=-1,
        max_subscriptions=-1,
        expires_ns=expires_ns,
        expiry_error=f"{expires_ns}",
    )
    return Authorized(
        account=Account(name="A"),
        identity=ANONYMOUS,
        user=User(kind=UserKind.JWT, name="U", credentials=credentials),
        limits=ConnectionLimits(),
        listener=ListenerKind.CLIENT,
        connection_type=ConnectionType.STANDARD,
    )


def pop_errors(queue: ExpiryQueue, now_ns: int) -> list[tuple[int, str]]:
    return [(cid, deadline.error) for cid, deadline in queue.pop_expired(now_ns)]


def test_connections_expire_in_order() -> None:
    queue, woken = ExpiryQueue(), list[int | None]()
    queue.on_earlier_deadline = lambda: woken.append(queue.next_ns())
    for cid, expires_ns in enumerate((30, 10, None, 20)):
        queue.schedule(cid, authorized_until(expires_ns))
    assert woken == [30, 10]
    assert pop_errors(queue, 5) == []
    assert pop_errors(queue, 20) == [(1, "10"), (3, "20")]
    assert queue.next_ns() == 30


def test_rescheduling_replaces_deadline() -> None:
    queue = ExpiryQueue()
    for cid in range(4):
        queue.schedule(cid, authorized_until(10))
    queue.schedule(0, authorized_until(20))
    queue.schedule(1, authorized_until(None))
    queue.schedule(2, authorized_until(5))
    queue.cancel(3)
    assert pop_errors(queue, 10) == [(2, "5")]
    assert pop_errors(queue, 100) == [(0, "20")]
    assert queue.next_ns() is None


def test_closed_connections_use_no_memory_behind_an_earlier_deadline() -> None:
    queue, later = ExpiryQueue(), authorized_until(20)
    queue.schedule(0, authorized_until(10))
    blocks = sys.getallocatedblocks()
    for cid in range(1, 50_000):
        queue.schedule(cid, later)
        queue.cancel(cid)
    assert sys.getallocatedblocks() - blocks < 10_000
    queue.schedule(1, later)
    assert pop_errors(queue, 100) == [(0, "10"), (1, "20")]
