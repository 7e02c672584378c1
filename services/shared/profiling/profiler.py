"""On-demand profiling of this process. There is no overhead between profiles. Use only from trio's main thread."""

from __future__ import annotations

import re
import signal
import sys
import threading
import time
import traceback
import tracemalloc
from collections.abc import Iterable, Iterator
from types import FrameType
from typing import Final

import trio

from natsfleet.shared.engine.native import Profile as NativeSampler
from natsfleet.shared.engine.native import profile_tick
from natsfleet.shared.linux.usage import count_threads, read_memory_map
from natsfleet.shared.profiling.merged_stacks import format_threads, merge_samples
from natsfleet.shared.profiling.pprof import Function, Location, Profile, Sample, ValueType, encode_pprof

_HEAD: Final = re.compile(r"[0-9a-f]+-[0-9a-f]+ (\S+) \S+ \S+ \d+ *(.*)")
_RESIDENT: Final = re.compile(r"Rss: +(\d+) kB")
KIB: Final = 1024
COLLECT_INTERVAL_S: Final = 0.1
STACK_DUMP_TIMEOUT_S: Final = 0.2
PERIOD_NS: Final = 10_000_000
"""Thread CPU time between samples. Must match the engine's timers."""
FRAMES_MAX: Final = 64
CPU_KINDS: Final[tuple[ValueType, ...]] = (("samples", "count"), ("cpu", "nanoseconds"))
STACK_KINDS: Final[tuple[ValueType, ...]] = (("threads", "count"),)
MEMORY_KINDS: Final[tuple[ValueType, ...]] = (("inuse_objects", "count"), ("inuse_space", "bytes"))


def format_stacks() -> str:
    """Format all stacks, innermost frame last. Must be called from a trio task."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    parts = []
    for ident, frame in sys._current_frames().items():
        parts.append(f"thread {names.get(ident, ident)}:\n{''.join(traceback.format_stack(frame))}")
    root = trio.lowlevel.current_root_task()
    for task in _tasks(root) if root is not None else ():
        stack = traceback.StackSummary.extract(task.iter_await_frames())
        parts.append(f"task {task.name}:\n{''.join(stack.format())}")
    return "\n".join(parts)


def _tasks(root: trio.lowlevel.Task) -> Iterator[trio.lowlevel.Task]:
    yield root
    for nursery in root.child_nurseries:
        for task in nursery.child_tasks:
            yield from _tasks(task)


def memory_samples(smaps: Iterable[str]) -> list[Sample]:
    """Return one sample per memory category, with its mapping count and resident bytes."""
    sums: dict[tuple[str, str], list[int]] = {}
    category = ("", "")
    for line in smaps:
        if head := _HEAD.match(line):
            category = _classify(permissions=head[1], name=head[2])
        elif resident := _RESIDENT.match(line):
            total = sums.setdefault(category, [0, 0])
            total[0] += 1
            total[1] += int(resident[1]) * KIB
    return [
        Sample(stack=(((name, "", 0),), ((group, "", 0),)), values=(count, size))
        for (group, name), (count, size) in sums.items()
        if size
    ]


def _classify(*, permissions: str, name: str) -> tuple[str, str]:
    if name == "[heap]":
        return "data", "heap: small malloc allocations"
    if name.startswith("[stack"):
        return "data", "main thread stack"
    if not name or name.startswith("["):
        return "data", "anonymous: Python objects, engine buffers, thread stacks"
    return ("code" if "w" not in permissions else "static data"), name.rpartition("/")[2]


class ProfileBusyError(Exception):
    """Another profile is in progress."""


class Profiler:
    """Takes profiles, at most one of each type at a time."""

    __slots__ = ("_python_stacks", "_tracing")

    def __init__(self) -> None:
        self._python_stacks: dict[int, list[Function]] | None = None
        self._tracing = False

    async def cpu(self, duration_ns: int) -> bytes:
        """Sample all threads for `duration_ns`. Raise ProfileBusyError if a CPU profile is running."""
        if self._python_stacks is not None:
            raise ProfileBusyError("cpu profiling already in use")
        python_stacks = self._python_stacks = dict[int, list[Function]]()
        started_ns = time.time_ns()
        # The engine installs its own handler, which schedules this one to run in the interpreter.
        signal.signal(signal.SIGPROF, self._on_sigprof)
        try:
            sampling = _open(once=False)
            with trio.move_on_after(duration_ns / 1e9):
                while True:
                    await trio.sleep(COLLECT_INTERVAL_S)
                    await trio.to_thread.run_sync(sampling.collect)
            rows, locations = await trio.to_thread.run_sync(sampling.close)
        finally:
            signal.signal(signal.SIGPROF, signal.SIG_IGN)
            self._python_stacks = None
        samples = merge_samples(rows, locations, python_stacks)
        profile = Profile(
            kinds=CPU_KINDS, samples=samples, taken_at_ns=started_ns, duration_ns=duration_ns, period=PERIOD_NS
        )
        return await trio.to_thread.run_sync(encode_pprof, profile)

    async def memory(self, duration_ns: int) -> bytes:
        """Profile resident memory or, given a duration, the Python allocations made and retained during it.

        Raise ProfileBusyError if allocations are already being traced.
        """
        started_ns = time.time_ns()
        samples = (
            await self._trace_allocations(duration_ns)
            if duration_ns
            else await trio.to_thread.run_sync(_sample_resident_memory)
        )
        profile = Profile(kinds=MEMORY_KINDS, samples=samples, taken_at_ns=started_ns, duration_ns=duration_ns)
        return await trio.to_thread.run_sync(encode_pprof, profile)

    async def stacks(self, *, as_text: bool) -> bytes:
        """Dump the stacks of all threads and tasks, including idle ones. May raise ProfileBusyError."""
        tasks = format_stacks() if as_text else ""
        started_ns = time.time_ns()
        sampler = _open(once=True)
        with trio.move_on_after(STACK_DUMP_TIMEOUT_S):  # Threads blocked in the kernel may not respond.
            while await trio.to_thread.run_sync(sampler.collect) < count_threads():
                await trio.sleep(STACK_DUMP_TIMEOUT_S / 10)
        rows, locations = await trio.to_thread.run_sync(sampler.close)
        if as_text:
            return (tasks + "\n" + format_threads(rows, locations)).encode(errors="replace")
        samples = merge_samples(rows, locations, {})
        thread_counts = [Sample(stack=item.stack, values=item.values[:1], labels=item.labels) for item in samples]
        return encode_pprof(Profile(kinds=STACK_KINDS, samples=thread_counts, taken_at_ns=started_ns))

    async def _trace_allocations(self, duration_ns: int) -> list[Sample]:
        if self._tracing:
            raise ProfileBusyError("allocation profiling already in use")
        self._tracing = True
        tracemalloc.start(FRAMES_MAX)
        try:
            await trio.sleep(duration_ns / 1e9)
            snapshot = await trio.to_thread.run_sync(tracemalloc.take_snapshot)
        finally:
            tracemalloc.stop()
            self._tracing = False
        return [
            Sample(stack=[_line(frame) for frame in reversed(item.traceback)], values=(item.count, item.size))
            for item in snapshot.statistics("traceback")
        ]

    def _on_sigprof(self, signum: int, frame: FrameType | None) -> None:
        if self._python_stacks is not None:
            self._python_stacks[profile_tick()] = _stack(frame)


def _open(*, once: bool) -> NativeSampler:
    try:
        return NativeSampler(once)
    except RuntimeError as error:
        raise ProfileBusyError(str(error)) from error


def _stack(frame: FrameType | None) -> list[Function]:
    frames: list[Function] = []
    while frame is not None and len(frames) < FRAMES_MAX:
        code = frame.f_code
        frames.append((f"{frame.f_globals.get('__name__')}.{code.co_qualname}", code.co_filename, frame.f_lineno or 0))
        frame = frame.f_back
    return frames


def _line(frame: tracemalloc.Frame) -> Location:
    """Convert a tracemalloc frame, which has a file and line but no function name."""
    return ((frame.filename.rpartition("/")[2], frame.filename, frame.lineno),)


def _sample_resident_memory() -> list[Sample]:
    return memory_samples(read_memory_map())
