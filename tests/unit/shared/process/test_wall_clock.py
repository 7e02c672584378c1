"""Steps of the wall clock."""

from __future__ import annotations

from natsfleet.shared.process.wall_clock import CORRECTION_NS, STEP_MEMORY_NS, WallClock

SECOND = 10**9
YEAR = 365 * 86_400 * SECOND
START = 57 * YEAR


class Machine:
    def __init__(self, offset_ns: int = START) -> None:
        self.offset_ns, self.uptime_ns, self.pause_ns = offset_ns, 0, 0
        self.steps: list[int] = []
        self.clock = WallClock(wall_ns=self._read_wall, uptime_ns=lambda: self.uptime_ns)
        self.clock.on_step = self.steps.append
        self.clock.now_ns()

    def _read_wall(self) -> int:
        now_ns = self.offset_ns + self.uptime_ns
        self.uptime_ns, self.pause_ns = self.uptime_ns + self.pause_ns, 0
        return now_ns

    def age(self, stamp_ns: int) -> int:
        return self.clock.now_for(stamp_ns) - stamp_ns


def test_step_forward_ages_nothing_for_a_while() -> None:
    machine = Machine()
    machine.offset_ns += YEAR
    after = machine.clock.now_ns()
    machine.uptime_ns += 60 * SECOND
    assert (after, machine.steps) == (START + YEAR, [YEAR])
    assert machine.age(START) == machine.age(after) == 60 * SECOND
    machine.uptime_ns = STEP_MEMORY_NS
    assert machine.age(START) == YEAR + STEP_MEMORY_NS


def test_step_back_is_followed_only_after_a_while() -> None:
    machine = Machine()
    machine.offset_ns = 0
    assert machine.clock.now_ns() == START
    machine.uptime_ns += 60 * SECOND
    assert machine.age(START) == 60 * SECOND
    machine.uptime_ns = STEP_MEMORY_NS
    assert machine.clock.now_ns() == STEP_MEMORY_NS


def test_corrected_step_is_forgotten_at_once() -> None:
    machine = Machine()
    for offset_ns in (START + YEAR, START + 2 * YEAR, START + SECOND):
        machine.offset_ns = offset_ns
        assert machine.clock.now_ns() == offset_ns
    assert machine.clock.readings_ns() == [START + SECOND]


def test_pause_is_not_a_step() -> None:
    machine = Machine()
    machine.pause_ns = 600 * SECOND
    assert machine.age(START) == 600 * SECOND and not machine.steps


def test_witness_corrects_a_clock_that_was_wrong_at_the_start() -> None:
    machine = Machine(START + YEAR)
    machine.clock.hear("stream", time_ns=START, is_doubted=False)
    assert machine.age(START - SECOND) == SECOND and machine.clock.is_disputed_by("stream")
    machine.offset_ns = START
    machine.clock.hear("stream", time_ns=START, is_doubted=False)
    assert not machine.clock.is_disputed_by("stream")


def test_step_ages_nothing_until_the_witness_follows_it() -> None:
    machine = Machine()
    machine.clock.hear("stream", time_ns=START, is_doubted=False)
    machine.offset_ns += YEAR
    assert machine.age(START) == 0 and machine.clock.is_disputed_by("stream")
    machine.uptime_ns = 2 * STEP_MEMORY_NS
    assert machine.age(START) == machine.uptime_ns
    machine.clock.hear("stream", time_ns=START + machine.uptime_ns, is_doubted=False)
    assert machine.age(START) == machine.uptime_ns
    machine.clock.hear("stream", time_ns=START + YEAR + machine.uptime_ns, is_doubted=False)
    assert machine.age(START) == YEAR + machine.uptime_ns


def test_step_back_makes_no_early_stamp_while_a_witness_has_the_former_time() -> None:
    machine = Machine()
    machine.clock.hear("stream", time_ns=START, is_doubted=False)
    machine.offset_ns -= YEAR
    assert machine.clock.now_ns() == START
    machine.uptime_ns = 2 * STEP_MEMORY_NS
    assert machine.clock.now_ns() == START + machine.uptime_ns
    machine.clock.forget("stream")
    assert machine.clock.now_ns() == START - YEAR + machine.uptime_ns


def test_doubt_of_a_witness_holds_only_the_stamps_from_before_the_start() -> None:
    machine = Machine(START + YEAR)
    machine.clock.hear("stream", time_ns=START + YEAR, is_doubted=True)
    machine.uptime_ns = 60 * SECOND
    assert (machine.age(START), machine.age(START + YEAR)) == (0, 60 * SECOND)
    machine.clock.hear("stream", time_ns=machine.clock.now_ns(), is_doubted=False)
    assert machine.age(START) == YEAR + 60 * SECOND


def test_only_an_early_step_forward_marks_the_stamps_before_it() -> None:
    for uptime_ns, expected in [(SECOND, range(START, START + SECOND)), (CORRECTION_NS, range(0))]:
        machine = Machine()
        machine.offset_ns, machine.uptime_ns = START + YEAR, uptime_ns
        machine.clock.now_ns()
        assert machine.clock.early_stamps_ns == expected


def test_logins_use_the_time_of_the_cluster_only_while_it_is_later() -> None:
    machine = Machine()
    machine.clock.hear("stream", time_ns=START + 2 * YEAR, is_doubted=False)
    machine.clock.hear_cluster(START - YEAR)
    assert machine.clock.login_time_ns() == START
    machine.clock.hear_cluster(START + YEAR)
    machine.uptime_ns += SECOND
    assert machine.clock.login_time_ns() == START + YEAR + SECOND
    machine.clock.hear_cluster(0)
    assert machine.clock.login_time_ns() == START + SECOND
