"""The supervisor's non-blocking handle on a role's process.

A `RoleProcess` covers one incarnation, from sending its plan to reaping it. It owns the descriptors of the control
channel and of the role's output, and releases both in `close`.
"""

from __future__ import annotations

import os
import signal
from typing import Final

from natsfleet.shared.process.control import ChannelClosedError, ControlChannel, ToRole, ToSupervisor
from natsfleet.shared.process.plan_transfer import send_plan
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.process.spawn import ForkedRole, fork_role
from natsfleet.supervisor.node.roles import RoleSpec

OUTPUT_LINE_BYTES_MAX: Final = 8_192
_READ_BYTES: Final = 65_536


def fork(spec: RoleSpec) -> ForkedRole:
    """Fork a process that imports the role's module and waits for its plan."""
    return fork_role(module=spec.module, comm=spec.comm, title=f"natsfleet: {spec.name}")


class RoleProcess:
    """A running role. `ready_since_ns` and `kill_at_ns` are monotonic timestamps set by the event loop."""

    def __init__(self, spec: RoleSpec, forked: ForkedRole, plan: RolePlan) -> None:
        """Send the role its plan and sockets."""
        self.pid = forked.pid
        self.spec = spec
        self.incarnation = plan.incarnation
        self.channel = ControlChannel(forked.control)
        self.is_closed = False
        self.ready_since_ns: int | None = None
        self.kill_at_ns: int | None = None
        self.output_fd = forked.output
        """The descriptor for the role's stdout and stderr, or -1 after EOF."""
        self._partial_line = b""
        send_plan(self.channel, plan)

    def send(self, record: ToRole) -> None:
        """Send a command to the role. Do nothing if the channel is closed."""
        if not self.is_closed:
            self.channel.send(record)

    def receive(self) -> list[ToSupervisor]:
        """Return the role's pending control messages. Set `is_closed` if the channel has closed."""
        if self.is_closed:
            return []
        try:
            return self.channel.receive()  # type: ignore[return-value]  # a role sends nothing else
        except ChannelClosedError:
            self.is_closed = True
            return []

    def read_output(self) -> list[str]:
        """Return the complete lines that the role wrote to stdout or stderr since the last call."""
        if self.output_fd < 0:
            return []
        try:
            data = os.read(self.output_fd, _READ_BYTES)
        except BlockingIOError:
            return []
        if not data:
            self._close_output()
        *lines, rest = (self._partial_line + data).split(b"\n")
        if rest and (not data or len(rest) > OUTPUT_LINE_BYTES_MAX):
            lines.append(rest)
            rest = b""
        self._partial_line = rest
        return [line.decode(errors="backslashreplace") for line in lines if line.strip()]

    def drain(self) -> tuple[list[ToSupervisor], list[str]]:
        """Return the remaining control messages and output lines of a role that has exited."""
        records: list[ToSupervisor] = []
        while received := self.receive():
            records += received
        lines: list[str] = []
        while read := self.read_output():
            lines += read
        return records, lines

    def kill(self, signum: int = signal.SIGKILL) -> None:
        """Signal the process. Its pid cannot be reused until it has been reaped."""
        os.kill(self.pid, signum)

    def close(self) -> None:
        """Close the remaining descriptors after the process has been reaped."""
        self.channel.close()
        self.is_closed = True
        self._close_output()

    def _close_output(self) -> None:
        if self.output_fd >= 0:
            os.close(self.output_fd)
            self.output_fd = -1


def describe_exit(status: int) -> str:
    """Describe a wait status, such as `was killed by SIGKILL` or `exited with code 3`."""
    code = os.waitstatus_to_exitcode(status)
    if code >= 0:
        return f"exited with code {code}"
    try:
        return f"was killed by {signal.Signals(-code).name}"
    except ValueError:
        return f"was killed by signal {-code}"
