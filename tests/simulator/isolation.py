"""Runs one simulation in a forked process, which is never cleaned up."""

from __future__ import annotations

import faulthandler
import gc
import os
import pickle
import resource
import signal
import sys
import tempfile
import traceback
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn, Protocol

import trio

from natsfleet.shared.telemetry.boundary import REPORT_FILE_VARIABLE
from tests.simulator import host
from tests.simulator.log import Log
from tests.simulator.machines import MACHINES, load_machines
from tests.simulator.marks import Failure
from tests.simulator.network import Network
from tests.simulator.nodes import Surroundings
from tests.simulator.processes import Scheduler

REAL_TIME_MAX_S = 450
"""A run that takes longer has a thread or a task that never waits."""
TMPFS = "/dev/shm"
_LOG, _ERRORS, _OUTPUT, _RESULT = "log", "internal-errors", "output", "result"


class Program(Protocol):
    """What a simulation does with its cluster."""

    async def play(self) -> None: ...

    def finish(self) -> list[str]:
        """Return the failures that no exception has reported. This is also called after an exception."""


MakeProgram = Callable[[Surroundings], Program]


@dataclass(frozen=True)
class Outcome:
    failures: list[str]
    log: str
    virtual_s: float


def simulate(seed: int, make_program: MakeProgram) -> Outcome:
    load_machines()
    with tempfile.TemporaryDirectory(prefix="natsfleet-simulator-", dir=_find_tmpfs()) as name:
        directory = Path(name)
        sys.stdout.flush()
        if not (pid := os.fork()):
            _run_child(seed, make_program, directory)
        try:
            _, status = os.waitpid(pid, 0)
        except BaseException:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            raise
        failures, virtual_s = [], 0.0
        if status:
            failures = [f"the simulator has crashed or hung\n{(directory / _OUTPUT).read_text()}"]
        else:
            failures, virtual_s = pickle.loads((directory / _RESULT).read_bytes())
        if errors := (directory / _ERRORS).read_text():
            failures.insert(0, f"a role has reported an internal error\n{errors}")
        return Outcome(failures, (directory / _LOG).read_text(), virtual_s)


def _find_tmpfs() -> str | None:
    """The simulated disks need no real fsync."""
    has_room = os.access(TMPFS, os.W_OK) and (size := os.statvfs(TMPFS)).f_bavail * size.f_frsize > 2 << 30
    return TMPFS if has_room else None


def _run_child(seed: int, make_program: MakeProgram, directory: Path) -> NoReturn:
    try:
        for name in (_LOG, _ERRORS):
            (directory / name).touch()
        os.dup2(os.open(directory / _OUTPUT, os.O_WRONLY | os.O_CREAT), 2)
        os.environ[REPORT_FILE_VARIABLE] = str(directory / _ERRORS)
        # A killed role keeps its files open.
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        for number in (signal.SIGALRM, signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        faulthandler.register(signal.SIGALRM, file=2, chain=True)
        signal.alarm(REAL_TIME_MAX_S)
        gc.disable()  # It closes sockets at times that depend on the parent.
        scheduler = Scheduler()
        MACHINES.start(seed, host.EPOCH_NS)
        host.replace_clocks(scheduler)
        host.replace_randomness(seed)
        host.replace_threads()
        host.replace_disk(scheduler)
        trio.run(_play, make_program, directory, scheduler, clock=scheduler)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)


async def _play(make_program: MakeProgram, directory: Path, scheduler: Scheduler) -> None:
    """Exit at the end of the program or at the first exception. A killed role's tasks could not be cancelled."""
    with (directory / _LOG).open("w", buffering=1) as file:
        log = Log(scheduler, file, directory=str(directory))

        def finish(errors: list[str]) -> NoReturn:
            outcome = [*program.finish(), *errors], scheduler.now_ns / 1e9
            (directory / _RESULT).write_bytes(pickle.dumps(outcome))
            os._exit(0)

        async def play() -> NoReturn:
            await program.play()
            finish([])

        scheduler.start()
        host.replace_waiting(scheduler)
        async with trio.open_nursery() as tasks:
            nursery = _FailFastNursery(tasks, on_error=lambda error: finish(list(_describe(error))))
            host.track_sockets(scheduler)
            host.replace_terminal(log)
            host.replace_tcp(network := Network(scheduler))
            program = make_program(Surroundings(directory, scheduler, network, log, nursery))
            nursery.start_soon(play)


class _FailFastNursery:
    """Reports the exception of a task before trio cancels the others."""

    def __init__(self, nursery: trio.Nursery, *, on_error: Callable[[BaseException], None]) -> None:
        self._nursery, self._on_error = nursery, on_error

    def start_soon(self, function: Callable[..., Awaitable[None]], *arguments: object) -> None:
        async def run() -> None:
            try:
                await function(*arguments)
            except BaseException as error:
                self._on_error(error)

        self._nursery.start_soon(run, name=function)


def _describe(error: BaseException) -> Iterator[str]:
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _describe(each)
    elif isinstance(error, Failure):
        yield str(error)
    else:
        yield f"{type(error).__name__}: {error}\n{''.join(traceback.format_exception(error))}"
