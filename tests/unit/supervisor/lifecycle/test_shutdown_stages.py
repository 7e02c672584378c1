"""Tests for the shutdown order and grace periods of roles."""

from natsfleet.supervisor.lifecycle.shutdown import RELEASE_TIMEOUT_NS, Kill, RequestStop, Shutdown
from natsfleet.supervisor.node.roles import RoleSpec


def make_shutdown(**stages: int) -> Shutdown:
    return Shutdown(
        {
            name: RoleSpec(name=name, module="m", comm="c", stop_stage=stage, stop_grace_ns=100)
            for name, stage in stages.items()
        }
    )


def test_roles_in_one_stage_get_one_stop_request() -> None:
    both = make_shutdown(router=0, monitor=0)
    running = frozenset({"router", "monitor"})
    assert both.step(running, now_ns=0) == [
        RequestStop(role="monitor", grace_ns=100),
        RequestStop(role="router", grace_ns=100),
    ]
    assert both.step(running, now_ns=50) == []


def test_later_stage_waits_for_earlier_stage() -> None:
    staged = make_shutdown(store=0, router=1)
    assert staged.step(frozenset({"store", "router"}), now_ns=0) == [RequestStop(role="store", grace_ns=100)]
    assert staged.step(frozenset({"store", "router"}), now_ns=50) == []
    assert staged.step(frozenset({"router"}), now_ns=60) == [RequestStop(role="router", grace_ns=100)]


def test_overdue_role_is_killed_once() -> None:
    one = make_shutdown(router=0)
    running = frozenset({"router"})
    one.step(running, now_ns=0)
    assert one.next_deadline_ns(running) == 100
    assert one.step(running, now_ns=99) == []
    assert one.step(running, now_ns=100) == [Kill(role="router")]
    assert one.step(running, now_ns=101) == []
    assert one.next_deadline_ns(running) is None


def test_forced_shutdown_kills_all_stages() -> None:
    staged = make_shutdown(store=0, router=1)
    running = frozenset({"store", "router"})
    staged.step(running, now_ns=0)
    staged.force()
    assert staged.step(running, now_ns=1) == [Kill(role="router"), Kill(role="store")]


def test_no_actions_without_running_roles() -> None:
    assert make_shutdown(router=0).step(frozenset(), now_ns=0) == []


def test_stages_wait_until_the_routers_have_ended_their_mqtt_sessions_or_time_out() -> None:
    specs = {"router": RoleSpec(name="router", module="m", comm="c", stop_grace_ns=100)}
    running, stop = frozenset(specs), [RequestStop(role="router", grace_ns=100)]
    quick, slow = (Shutdown(specs, releasing=["router"], release_deadline_ns=RELEASE_TIMEOUT_NS) for _ in range(2))
    assert quick.step(running, now_ns=0) == slow.step(running, now_ns=0) == []
    quick.on_released("router")
    assert quick.step(running, now_ns=1) == stop
    assert slow.next_deadline_ns(running) == RELEASE_TIMEOUT_NS
    assert slow.step(running, now_ns=RELEASE_TIMEOUT_NS) == stop
