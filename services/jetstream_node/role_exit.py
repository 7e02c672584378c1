"""The ways in which the JetStream role ends, and their exit codes."""

from __future__ import annotations

import os

import trio

from services.shared.process.control import ControlChannel, Failed
from services.shared.telemetry.log import Logger


class RoleExit:
    """Cancels the role's tasks, which run inside `scope`."""

    def __init__(self, scope: trio.CancelScope, channel: ControlChannel | None, log: Logger) -> None:
        self._scope = scope
        self._channel = channel
        self._log = log
        self._code = 0

    @property
    def code(self) -> int:
        """The process exit code."""
        return self._code

    def restart(self) -> None:
        """Exit so that the supervisor starts the role again."""
        self._code = os.EX_TEMPFAIL
        self._scope.cancel()

    def halt(self, text: str) -> None:
        """Exit with a fatal error that a restart would not fix."""
        if self._channel is not None:
            self._channel.send(Failed(text=text))
        else:
            self._log.fatal(text)
        self._code = 1
        self._scope.cancel()
