"""Starts roles by forking the supervisor without exec, so that loaded modules are shared.

The caller must be single-threaded. The child dies with its parent, keeps only its own descriptors, and ignores signals
sent to the process group.

Imports dominate startup, so the child imports its module first and then waits for its plan. This lets the parent fork
before it reads options or opens sockets. Keep this module's top-level imports minimal. Garbage collection is paused
until the plan arrives.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NoReturn

from msgspec import Struct

from natsfleet.shared.linux.process import (
    ParentGoneError,
    find_descriptor_bound,
    open_pipe,
    set_arguments,
    set_parent_death_signal,
    set_process_name,
)
from natsfleet.shared.process import garbage

if TYPE_CHECKING:
    from natsfleet.shared.process.role_plan import RolePlan

EXIT_CRASHED: Final = 70
_IGNORED: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGPIPE)


def exit_immediately(code: int) -> NoReturn:
    """Flush output and exit without running atexit handlers."""
    flush_output()
    os._exit(code & 0xFF)


def flush_output() -> None:
    """Flush stdout and stderr, ignoring errors."""
    for stream in (sys.stdout, sys.stderr):
        # The stream is None if its descriptor was closed at startup.
        with suppress(OSError, ValueError, AttributeError):
            stream.flush()


class ForkedRole(Struct, frozen=True, kw_only=True):
    """A forked role that has not received its plan. The parent owns both descriptors.

    `control` is the parent's end of the control channel; `output` carries the role's stdout and stderr.
    """

    pid: int
    control: int
    output: int


def fork_role(*, module: str, comm: str, title: str) -> ForkedRole:
    """Fork a child that imports `module`, waits for a plan and calls `module.run(plan)`.

    `comm` and `title` are the name and arguments shown by `ps`.
    """
    parent = os.getpid()
    fill_standard_descriptors()
    parent_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    output, child_output = open_pipe(is_blocking=True)
    gc.freeze()  # Keeps the collector from dirtying copy-on-write pages.
    flush_output()
    pid = os.fork()
    if pid == 0:
        _child_main(module, comm=comm, title=title, control=child_end.fileno(), output=child_output, parent=parent)
    child_end.close()
    os.close(child_output)
    os.set_blocking(output, False)
    return ForkedRole(pid=pid, control=parent_end.detach(), output=output)


def fill_standard_descriptors() -> None:
    """Open /dev/null on any of descriptors 0 to 2 that are closed, so that their numbers are not reused."""
    while True:
        fd = os.open(os.devnull, os.O_RDWR)
        if fd > 2:
            os.close(fd)
            return


def _child_main(module: str, *, comm: str, title: str, control: int, output: int, parent: int) -> NoReturn:
    code = EXIT_CRASHED
    try:
        _exit_with_parent(parent)
        _reset_signals_and_fds(control=control, output=output)
        _set_title(comm, title)
        garbage.pause()
        run = _import_run(module)
        plan = _wait_for_plan(control)
        garbage.resume()
        code = EXIT_CRASHED if plan is None else run(plan)
    except SystemExit as exit_request:
        code = exit_request.code if isinstance(exit_request.code, int) else EXIT_CRASHED
    except BaseException as error:
        import traceback

        from natsfleet.shared.telemetry.boundary import append_to_report_file

        traceback.print_exc()
        append_to_report_file(f"the shared state of {comm}", error, on_error=print)
    finally:
        # sys.exit would run the parent's atexit handlers.
        exit_immediately(code)


def _exit_with_parent(parent: int) -> None:
    try:
        set_parent_death_signal(signal.SIGKILL, parent=parent)
    except ParentGoneError as error:
        raise SystemExit(EXIT_CRASHED) from error


def _reset_signals_and_fds(*, control: int, output: int) -> None:
    import faulthandler

    signal.set_wakeup_fd(-1)
    for signum in _IGNORED:
        signal.signal(signum, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    os.dup2(output, 1)
    os.dup2(output, 2)
    close_fds_except({control})
    faulthandler.enable(file=2)
    faulthandler.register(signal.SIGQUIT, file=2, all_threads=True, chain=True)


def _set_title(comm: str, title: str) -> None:
    set_process_name(comm)
    set_arguments([title])


def close_fds_except(kept: set[int]) -> None:
    """Close every descriptor above 2 that is not in `kept`."""
    first = 3
    for fd in sorted(kept):
        if fd >= first:
            os.closerange(first, fd)
            first = fd + 1
    os.closerange(first, find_descriptor_bound())


def _import_run(module: str) -> Callable[[RolePlan], int]:
    from importlib import import_module

    run: Callable[[RolePlan], int] = import_module(module).run
    return run


def _wait_for_plan(control: int) -> RolePlan | None:
    """Return the plan, or None if the parent does not need this role."""
    from natsfleet.shared.process.control import ChannelClosedError
    from natsfleet.shared.process.plan_transfer import receive_plan

    try:
        return receive_plan(control)
    except ChannelClosedError:
        return None
