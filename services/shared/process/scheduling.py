"""Scheduling policy and time slice of the calling thread. Linux only."""

from __future__ import annotations

import os
import struct
from typing import Final

LONG_NS: Final = 100_000_000
SHORT_NS: Final = 100_000
"""The shortest time slice that the kernel allows."""
_SYSCALLS: Final = {"x86_64": 314, "aarch64": 274}
"""The sched_setattr syscall number by architecture; libc has no wrapper."""
_ATTRIBUTES: Final = struct.Struct("=IIQiIQQQ")


def schedule_low_latency() -> None:
    """Request short time slices, so that this mostly idle thread runs promptly on wakeup.

    Its CPU share is unchanged, and new threads inherit the setting. Failures are ignored. Kernels before 6.12 ignore
    the slice length.
    """
    _sched_setattr(os.SCHED_OTHER, SHORT_NS)


def schedule_batch() -> None:
    """Request SCHED_BATCH with long slices, so that this thread does not preempt clients or forwarding threads.

    The notes on `schedule_low_latency` also apply.
    """
    _sched_setattr(os.SCHED_BATCH, LONG_NS)


def _sched_setattr(policy: int, slice_ns: int) -> None:
    import ctypes  # Already loaded during role startup.

    number = _SYSCALLS.get(os.uname().machine)
    if number is None or os.sched_getscheduler(0) != os.SCHED_OTHER:
        return
    nice = os.getpriority(os.PRIO_PROCESS, 0)
    attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, policy, 0, nice, 0, slice_ns, 0, 0)
    ctypes.CDLL(None).syscall(number, 0, attributes, 0)
