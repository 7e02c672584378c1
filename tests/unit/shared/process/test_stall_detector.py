"""The reports of long steps, and their detection on the control plane."""

from __future__ import annotations

import socket
import time

import trio
import trio.testing
from msgspec.structs import replace

from natsfleet.shared.engine.long_steps import LongStep
from natsfleet.shared.process.control import ControlChannel, LogLine
from natsfleet.shared.process.stall_detector import (
    LOG_INTERVAL_NS,
    StallDetector,
    StepCount,
    StepLogLimit,
    count_step,
    describe_step,
)
from natsfleet.shared.telemetry.log import NOTHING, About, Logger
from tests.kit.eventually import eventually

MS = 1_000_000
STEP = LongStep("stream_worker", "apply", 7, "", 400 * MS, 300 * MS, 0, 0, False)


def test_line_names_the_stream_or_else_the_group() -> None:
    start = 'Long step: the stream worker thread took 0.400 s (0.300 s of CPU) in operation "apply"'
    assert describe_step(STEP, About("APP", "ORDERS")) == f"{start} of stream 'APP > ORDERS'"
    assert describe_step(STEP, NOTHING) == f"{start} of group 7"


def test_step_counts_once_however_often_it_is_reported() -> None:
    assert count_step(STEP) == StepCount("stream_worker", 1, 300 * MS)
    assert count_step(replace(STEP, reported_ns=100 * MS)) == StepCount("stream_worker", 0, 200 * MS)


def test_log_omits_repeats_but_not_a_longer_step_or_another_activity() -> None:
    limit, longer = StepLogLimit(), replace(STEP, elapsed_ns=800 * MS)
    steps = [STEP, STEP, STEP, replace(STEP, activity="open"), longer, longer]
    assert [limit.admit(step, now_ns=0) for step in steps] == [0, None, None, 0, 2, None]
    assert limit.admit(STEP, now_ns=LOG_INTERVAL_NS) == 1


async def test_task_that_keeps_the_loop_is_logged_while_it_runs() -> None:
    role, supervisor = (ControlChannel(end.detach()) for end in socket.socketpair())
    counts: list[StepCount] = []
    lines: list[str] = []

    async def compute_until_logged() -> None:
        deadline = time.monotonic() + 30
        while not any("still running" in line for line in lines) and time.monotonic() < deadline:
            sum(range(100_000))
            lines.extend(record.text for record in supervisor.receive() if isinstance(record, LogLine))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(StallDetector(Logger(print), role, count=counts.append).run, 50 * MS)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(compute_until_logged, name="greedy")
        await eventually(lambda: any(count.thread == "control_plane" for count in counts), within_s=40)
        nursery.cancel_scope.cancel()
    assert any("control plane thread is still running" in line and 'in task "greedy"' in line for line in lines)
    role.close()
    supervisor.close()
