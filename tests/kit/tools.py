"""Run external command-line tools from `.tools/bin` or PATH, with an empty home directory."""

from __future__ import annotations

import math
import os
import re
import shutil
import signal
import subprocess
import tempfile
import termios
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient, open_connection
from tests.kit.servers import REPOSITORY, Server, find_natsfleet
from tests.kit.warm_starts import warm_starts

TOOL_TIMEOUT_S = 60.0


def find_tool(name: str) -> str:
    """Return a tool's path. If it is missing, the test fails instead of being skipped."""
    installed = REPOSITORY / ".tools" / "bin" / name
    path = str(installed) if installed.exists() else shutil.which(name)
    if path is None:
        raise AssertionError(f"{name!r} not found in .tools/bin or on PATH; run tests/interop/install")
    return path


@dataclass(frozen=True, slots=True, kw_only=True)
class ToolResult:
    """A tool's exit code and output."""

    code: int
    out: str
    err: str

    @property
    def text(self) -> str:
        """stdout followed by stderr."""
        return self.out + self.err


class Tool:
    """A tool with a private home directory, so that the user's configuration cannot affect it."""

    def __init__(
        self, name: str, *, home: Path, base_args: Sequence[str] = (), environment: Mapping[str, str] | None = None
    ) -> None:
        self._command = [find_tool(name), *base_args]
        self.home = home
        self._environment = {"HOME": str(home), "PATH": os.environ["PATH"], "TERM": "dumb", "NO_COLOR": "1"}
        # The `nats` CLI takes its home directory from the user database, and not from HOME.
        self._environment["XDG_CONFIG_HOME"] = str(home / ".config")
        self._environment |= environment or {}

    async def run(
        self, *args: str, stdin: bytes = b"", fails: bool = False, within_s: float = TOOL_TIMEOUT_S
    ) -> ToolResult:
        """Run the tool to completion. Assert that it exits with 0, or with an error if `fails` is set."""
        can_fork = self._command[0] == find_natsfleet() and not stdin and "LD_PRELOAD" not in self._environment
        try:
            with trio.fail_after(within_s):
                code, out, err = await (self._fork(args) if can_fork else self._execute(args, stdin))
        except trio.TooSlowError:
            raise AssertionError(f"{self._command[0]} {args} did not exit within {within_s} s") from None
        result = ToolResult(code=code, out=out.decode(errors="replace"), err=err.decode(errors="replace"))
        assert (result.code != 0) == fails, f"{args} exited with {result.code}:\n{result.text}"
        return result

    async def _execute(self, args: Sequence[str], stdin: bytes) -> tuple[int, bytes, bytes]:
        process = await trio.run_process(
            [*self._command, *args],
            stdin=stdin,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            env=self._environment,
            cwd=self.home,
        )
        return process.returncode, process.stdout, process.stderr

    async def _fork(self, args: Sequence[str]) -> tuple[int, bytes, bytes]:
        """Run `natsfleet` without the imports of a cold start, which take longer than most of its commands."""
        with tempfile.TemporaryDirectory(prefix="natsfleet-command-") as folder:
            out, err = Path(folder, "out"), Path(folder, "err")
            arguments = map(os.fspath, (*self._command[1:], *args))
            process = warm_starts().start(
                *arguments, environment=self._environment, cwd=self.home, output=out, errors=err
            )
            try:
                await eventually(lambda: process.poll() is not None, within_s=math.inf)
            finally:
                process.send_signal(signal.SIGKILL)
                code = process.wait()
            return code, out.read_bytes(), err.read_bytes()

    @asynccontextmanager
    async def running(self, *args: str) -> AsyncIterator[RunningTool]:
        """Run the tool in the background and kill it when the block exits."""
        log = self.home / f"{len(list(self.home.glob('*.log')))}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                [*self._command, *args],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=self._environment,
                cwd=self.home,
            )
        try:
            yield RunningTool(process, log)
        finally:
            process.kill()
            process.wait()

    @asynccontextmanager
    async def running_in_terminal(self, *args: str) -> AsyncIterator[Terminal]:
        """Run the tool in the background on a pseudo-terminal and kill it when the block exits."""
        controller, terminal = os.openpty()
        termios.tcsetwinsize(terminal, (50, 200))
        os.set_blocking(controller, False)
        process = subprocess.Popen(
            [*self._command, *args],
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
            env={**self._environment, "TERM": "xterm"},
            cwd=self.home,
        )
        os.close(terminal)
        try:
            yield Terminal(controller)
        finally:
            process.kill()
            process.wait()
            os.close(controller)


class Terminal:
    """The output of a tool that runs on a pseudo-terminal."""

    def __init__(self, terminal: int) -> None:
        self._terminal = terminal
        self._output = b""

    def text(self) -> str:
        """Return all output so far, without ANSI escapes.

        Call this often: the tool blocks when the terminal buffer is full.
        """
        try:
            while data := os.read(self._terminal, 65_536):
                self._output += data
        except OSError:
            pass  # no more output yet, or the tool exited
        return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", self._output.decode(errors="replace"))


def parse_tables(text: str) -> list[list[dict[str, str]]]:
    """Parse the tables that `nats` prints into rows keyed by column name, including total rows."""
    parsed: list[list[dict[str, str]]] = []
    for table in text.split("╭")[1:]:
        lines = [line.strip()[1:-1].split("│") for line in table.splitlines() if line.startswith("│")]
        cells = [[cell.strip() for cell in line] for line in lines if len(line) > 1]
        head = cells[0] if cells else []
        parsed.append([dict(zip(head, row, strict=True)) for row in cells[1:] if len(row) == len(head)])
    return parsed


class RunningTool:
    """A tool running in the background."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process = process
        self._log = log

    def text(self) -> str:
        """Return all output so far."""
        return self._log.read_text(errors="replace")


async def wait_for_interest(server: Server, subject: str, **connect: str) -> None:
    """Wait until `subject` has a subscriber, by sending requests until they no longer get a 503.

    The subscriber receives at least one empty probe message.
    """
    client = RawClient(await open_connection(server))
    try:
        await client.read_initial_info()
        await client.connect(headers=True, no_responders=True, **connect)
        await client.subscribe("_INBOX.interest")

        async def has_subscriber() -> bool:
            await client.send(f"PUB {subject} _INBOX.interest 0\r\n\r\nPING\r\n".encode())
            if b" 503\r\n" not in (item := await client.next_item()):
                assert item == b"PONG\r\n" or item.startswith(b"MSG _INBOX.interest"), item
                return True
            await client.expect(b"PONG\r\n")
            return False

        await eventually(has_subscriber, within_s=TOOL_TIMEOUT_S, what=f"a subscriber of {subject}")
    finally:
        await client.aclose()
