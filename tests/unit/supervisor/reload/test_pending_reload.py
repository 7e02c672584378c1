"""Tests for tracking a reload until all roles have applied it."""

from __future__ import annotations

import itertools
from unittest.mock import Mock

from natsfleet.shared.process.control import CatchUp
from natsfleet.supervisor.reload.coordinator import RELOAD_TIMEOUT_NS, PendingReload, ReloadCoordinator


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


def make_coordinator(running: dict[str, Mock]) -> ReloadCoordinator:
    """Return a coordinator whose reloads all succeed, and have the timestamps 1, 2 and so on."""
    reloader = Mock()
    reloader.options.fleet.reload_certificates = False
    reloader.reload.return_value = Mock(warnings=[], lines=["Reloaded"], changes=None)
    clock = itertools.count()
    return ReloadCoordinator(
        reloader,
        running=running,
        log=Mock(),
        status_files=Mock(),
        wall_ns=lambda: next(clock) // 2 + 1,  # A reload reads the clock twice.
        monotonic_ns=lambda: 0,
    )


def make_process(*, router_number: int) -> Mock:
    return Mock(spec=["spec", "send"], **{"spec.number": router_number})


def test_later_reload_does_not_complete_an_earlier_one() -> None:
    coordinator = make_coordinator({"router": make_process(router_number=1)})
    answered: list[str] = []
    coordinator.reload(lambda error: answered.append(f"first{error}"))
    coordinator.reload(lambda error: answered.append(f"second{error}"))
    coordinator.poll(0)
    assert answered == []
    coordinator.on_applied("router", loaded_at_ns=1)
    coordinator.poll(0)
    assert answered == ["first"]
    coordinator.on_applied("router", loaded_at_ns=2)
    coordinator.poll(0)
    assert answered == ["first", "second"]


def test_further_router_catches_up_after_all_roles_have_applied_a_reload() -> None:
    further = make_process(router_number=2)
    running = {"router-2": further, "router": make_process(router_number=1), "streams": make_process(router_number=0)}
    coordinator = make_coordinator(running)
    errors: list[str] = []
    coordinator.reload(errors.append)
    for role in running:
        assert further.send.call_count == 1
        coordinator.on_applied(role, loaded_at_ns=1)
        coordinator.poll(0)
    further.send.assert_called_with(CatchUp(loaded_at_ns=1))
    assert errors == []
    coordinator.on_applied("router-2", loaded_at_ns=1)
    coordinator.poll(0)
    assert errors == [""]
