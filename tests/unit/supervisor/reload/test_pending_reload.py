"""Tests for tracking a reload until all roles have applied it."""

from __future__ import annotations

from natsfleet.supervisor.reload.coordinator import RELOAD_TIMEOUT_NS, PendingReload


def make_pending_reload(*roles: str) -> PendingReload:
    return PendingReload(roles=set(roles), line="Reloaded", loaded_at_ns=7, deadline_ns=100 + RELOAD_TIMEOUT_NS)


def test_reload_completes_when_all_roles_apply_it() -> None:
    pending = make_pending_reload("router", "monitor")
    pending.on_applied("router", loaded_at_ns=7)
    assert not pending.is_complete(now_ns=100)
    pending.on_applied("monitor", loaded_at_ns=7)
    assert pending.is_complete(now_ns=100)


def test_ack_for_earlier_reload_is_ignored() -> None:
    pending = make_pending_reload("router")
    pending.on_applied("router", loaded_at_ns=6)
    assert not pending.is_complete(now_ns=100)


def test_exited_role_is_not_awaited() -> None:
    pending = make_pending_reload("router")
    pending.on_role_exit("router")
    assert pending.is_complete(now_ns=100)


def test_unresponsive_role_times_out() -> None:
    pending = make_pending_reload("router")
    assert not pending.is_complete(now_ns=99 + RELOAD_TIMEOUT_NS)
    assert pending.is_complete(now_ns=100 + RELOAD_TIMEOUT_NS)
