"""Tests for the role restart policy."""

from natsfleet.supervisor.lifecycle.restarts import (
    DELAY_NS_MAX,
    FAILED_STARTS_MAX,
    FIRST_DELAY_NS,
    STABLE_NS,
    RestartSchedule,
    backoff_ns,
)

NOW = 1_000_000_000_000


def crash(schedule: RestartSchedule, ready_since_ns: int | None, *, times: int = 1) -> list[int | None]:
    return [schedule.on_exit("router", ready_since_ns=ready_since_ns, now_ns=NOW) for _ in range(times)]


def test_first_restart_is_immediate() -> None:
    schedule = RestartSchedule()
    assert crash(schedule, NOW - 5) == [0]
    assert schedule.next_deadline_ns() == NOW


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
    schedule = RestartSchedule()
    crash(schedule, NOW - 1, times=7)
    assert crash(schedule, NOW - STABLE_NS) == [0]
    assert crash(schedule, NOW - 1) == [FIRST_DELAY_NS]


def test_gives_up_after_repeated_failed_starts() -> None:
    *delays, last = crash(RestartSchedule(), None, times=FAILED_STARTS_MAX)
    assert None not in delays
    assert last is None


def test_readiness_resets_failed_starts_but_not_backoff() -> None:
    schedule = RestartSchedule()
    crash(schedule, None, times=FAILED_STARTS_MAX - 1)
    assert crash(schedule, NOW - 1) == [backoff_ns(FAILED_STARTS_MAX)]
    assert None not in crash(schedule, None, times=FAILED_STARTS_MAX - 1)


def test_role_that_becomes_ready_is_always_restarted() -> None:
    assert None not in crash(RestartSchedule(), NOW - 1, times=100)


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
