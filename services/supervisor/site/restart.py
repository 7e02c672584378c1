"""Starts a site's node again in the same process, so that it needs no service manager and keeps its pid.

Two variables carry the state of a trial to the next start. They need no disk, and end with the process.
"""

from __future__ import annotations

import os
import sys
from typing import Final, NoReturn

from natsfleet.shared.config.site_settings import TRIAL_VARIABLE
from natsfleet.shared.process.spawn import flush_output
from natsfleet.shared.telemetry.log import sanitize_line
from natsfleet.shared.wire.site_settings import REASON_CHARS_MAX

_REASON_VARIABLE: Final = "NATSFLEET_SETTINGS_REVERTED"


def is_on_trial() -> bool:
    """Return whether the configuration is loaded with the settings on trial."""
    return TRIAL_VARIABLE in os.environ


def begin_trial() -> None:
    os.environ[TRIAL_VARIABLE] = "1"


def end_trial() -> None:
    os.environ.pop(TRIAL_VARIABLE, None)


def shorten_reason(text: str) -> str:
    """Return one line that a variable and a report to the hub can carry."""
    line = sanitize_line(" ".join(text.split()))
    return line.encode(errors="replace").decode()[:REASON_CHARS_MAX]


def leave_reason(reason: str) -> None:
    """Tell the next start why the trial has ended."""
    os.environ[_REASON_VARIABLE] = shorten_reason(reason)


def take_reason() -> str:
    return os.environ.pop(_REASON_VARIABLE, "")


def restart_node() -> NoReturn:
    """Run the command of this process again. All roles must have exited."""
    flush_output()
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


def revert_failed_trial(error: str) -> None:
    """If the node has failed with settings on trial, start it again with the confirmed ones. Otherwise return."""
    if is_on_trial():
        end_trial()
        leave_reason(f"the server failed with them: {error}")
        restart_node()
