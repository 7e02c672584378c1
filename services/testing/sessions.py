"""Signals all processes of a server. Each server has a session of its own, whose ID is the pid of its main process."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from natsfleet.shared.linux.process_table import list_session
from natsfleet.testing.waiting import wait_until

KILL_TIMEOUT_S: Final = 10.0


def signal_sessions(sessions: Iterable[int], signum: int) -> None:
    """Send a signal to all processes of these sessions at once."""
    pids = [pid for session in sessions for pid in list_session(session)]
    for pid in pids:
        with suppress(ProcessLookupError):  # It has exited with its parent.
            os.kill(pid, signum)


def end_session(session: int) -> bool:
    """Kill the processes of a session, also those that are forked meanwhile. Return whether all are gone."""

    def kill_remaining() -> bool:
        signal_sessions([session], signal.SIGKILL)
        return not list_session(session)

    return wait_until(kill_remaining, within_s=KILL_TIMEOUT_S)
