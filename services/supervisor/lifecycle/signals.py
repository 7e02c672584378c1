"""Map Unix signals to supervisor actions.

Signal names match those in nats-server's `Trapped "..." signal` log line.
"""

from __future__ import annotations

from enum import Enum, auto
from signal import SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2
from typing import Final


class Phase(Enum):
    """The lifecycle phase of a node."""

    SERVING = auto()
    LAME_DUCK = auto()
    STOPPING = auto()


class SignalAction(Enum):
    """The supervisor's response to a signal."""

    STOP = auto()
    FORCE_STOP = auto()
    DUMP_AND_QUIT = auto()
    RELOAD = auto()
    REOPEN_LOG = auto()
    LAME_DUCK = auto()
    REAP = auto()
    IGNORE = auto()


SIGNAL_NAMES: Final = {
    int(SIGINT): "interrupt",
    int(SIGTERM): "terminated",
    int(SIGHUP): "hangup",
    int(SIGUSR1): "user defined signal 1",
    int(SIGUSR2): "user defined signal 2",
}
"""The signals that are logged, with nats-server's name for each."""

HANDLED_SIGNALS: Final = (SIGINT, SIGTERM, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2, SIGCHLD)


def format_trapped_line(signum: int) -> str | None:
    """Return the log line for a signal, or None if it is not logged."""
    name = SIGNAL_NAMES.get(signum)
    return None if name is None else f'Trapped "{name}" signal'


def order_signals(received: list[int]) -> list[int]:
    """Return signals that arrived together with SIGUSR2 first.

    The kernel does not keep the order of pending signals, and a SIGTERM that was sent later must not skip lame duck mode.
    """
    return sorted(received, key=lambda signum: signum != SIGUSR2)


FORCE_STOP_AFTER_NS: Final = 500_000_000
"""A SIGINT at least this long into a shutdown forces it.

An earlier one is assumed to be the same Ctrl-C delivered twice: by the terminal to the process group, and by a wrapper
to its child.
"""


def decide_action(signum: int, phase: Phase, *, in_phase_ns: int) -> SignalAction:
    """Return the action for a signal received `in_phase_ns` after `phase` began.

    In lame duck mode, SIGTERM and a second SIGUSR2 are ignored, and SIGINT stops the node immediately.
    """
    match signum:
        case SIGCHLD.value:
            return SignalAction.REAP
        case SIGQUIT.value:
            return SignalAction.DUMP_AND_QUIT
        case SIGINT.value:
            if phase is not Phase.STOPPING:
                return SignalAction.STOP
            return SignalAction.FORCE_STOP if in_phase_ns >= FORCE_STOP_AFTER_NS else SignalAction.IGNORE
        case SIGTERM.value:
            return SignalAction.STOP if phase is Phase.SERVING else SignalAction.IGNORE
        case SIGHUP.value:
            return SignalAction.RELOAD if phase is not Phase.STOPPING else SignalAction.IGNORE
        case SIGUSR1.value:
            return SignalAction.REOPEN_LOG
        case SIGUSR2.value:
            return SignalAction.LAME_DUCK if phase is Phase.SERVING else SignalAction.IGNORE
        case _:
            return SignalAction.IGNORE
