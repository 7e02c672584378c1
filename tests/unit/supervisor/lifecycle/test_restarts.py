"""Tests for the role restart policy."""

from services.supervisor.lifecycle.restarts import (
    DELAY_NS_MAX,
    FAILED_STARTS_MAX,
    FIRST_DELAY_NS,
    STABLE_NS,
    CrashHistory,
    GiveUp,
    RestartAt,
    RestartSchedule,
    backoff_ns,
    decide_restart,
)

NOW = 1_000_000_000_000


def test_first_restart_is_immediate() -> None:
    decision = decide_restart(CrashHistory(), ready_since_ns=NOW - 5, now_ns=NOW)
    assert decision == RestartAt(at_ns=NOW, history=CrashHistory(crashes=1))


def test_backoff_doubles_up_to_limit() -> None:
    assert [backoff_ns(crashes) // 1_000_000 for crashes in range(1, 11)] == [
        0,
        100,
        200,
        400,
        800,
        1600,
        3200,
        6400,
        10_000,
        10_000,
    ]
    assert backoff_ns(1_000_000) == DELAY_NS_MAX


def test_stable_role_resets_history() -> None:
    decision = decide_restart(CrashHistory(crashes=7), ready_since_ns=NOW - STABLE_NS, now_ns=NOW)
    assert decision == RestartAt(at_ns=NOW, history=CrashHistory(crashes=1))


def test_gives_up_after_repeated_failed_starts() -> None:
    history = CrashHistory()
    for _ in range(FAILED_STARTS_MAX - 1):
        decision = decide_restart(history, ready_since_ns=None, now_ns=NOW)
        assert isinstance(decision, RestartAt)
        history = decision.history
    assert decide_restart(history, ready_since_ns=None, now_ns=NOW) == GiveUp(failed_starts=FAILED_STARTS_MAX)


def test_readiness_resets_failed_starts_but_not_backoff() -> None:
    decision = decide_restart(CrashHistory(crashes=4, failed_starts=4), ready_since_ns=NOW - 1, now_ns=NOW)
    assert decision == RestartAt(at_ns=NOW + backoff_ns(5), history=CrashHistory(crashes=5))


def test_role_that_becomes_ready_is_always_restarted() -> None:
    history = CrashHistory()
    for _ in range(100):
        decision = decide_restart(history, ready_since_ns=NOW - 1, now_ns=NOW)
        assert isinstance(decision, RestartAt)
        history = decision.history


def test_schedule_backs_off_and_counts_incarnations_per_role() -> None:
    schedule = RestartSchedule()
    schedule.on_exit("router", ready_since_ns=0, now_ns=0)
    assert schedule.pop_due(0) == {"router": 1}
    for role in ("router", "monitor"):
        schedule.on_exit(role, ready_since_ns=0, now_ns=0)
    assert schedule.pop_due(0) == {"monitor": 1}
    assert schedule.next_deadline_ns() == FIRST_DELAY_NS
    assert schedule.pop_due(FIRST_DELAY_NS) == {"router": 2}
    assert schedule.next_deadline_ns() is None
