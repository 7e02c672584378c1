"""Adapters for the client libraries' test suites: list the tests, run one, and interpret its result."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from enum import Enum
from pathlib import Path
from typing import Protocol

RELEASE = "v2.15.1"
PYTHON_TESTS = "nats/tests"
SERVERS_LOG = "servers.log"
ANSI_COLOR = re.compile(r"\x1b\[[0-9;]*m")
NATS_C_FAILURE = re.compile(r"^#.*FAILED$|^@@.*@@$|^Error: .*", re.MULTILINE)
PYTEST_SUMMARY = re.compile(r"^(?:FAILED|ERROR) \S+ - (.*)", re.MULTILINE)
PYTEST_ERROR = re.compile(r"^E +(.*)", re.MULTILINE)


class Verdict(Enum):
    """The result of a test run."""

    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    TIMED_OUT = "timed out"


class Suite(Protocol):
    """An external test suite. `name` is also the name of its test list file."""

    name: str

    def list_tests(self) -> list[str]:
        """Return the names of all tests in the suite."""

    def command(self, test: str) -> list[str]:
        """Return the command that runs one test."""

    def prepare_work_dir(self, test_dir: Path) -> Path:
        """Return the working directory for a test. `test_dir` is an empty directory reserved for it."""

    def log_flags(self, test_dir: Path) -> list[str]:
        """Return server flags for logging to `servers.log` in `test_dir`, unless the suite sets up logging itself."""

    def environment(self) -> dict[str, str]:
        """Return the extra environment variables that the suite needs."""

    def verdict(self, code: int, output: str) -> Verdict:
        """Derive the verdict from a test's exit code and output."""

    def reason(self, output: str) -> str:
        """Extract a one-line failure reason from the output, or return an empty string."""


class NatsC:
    """The nats.c suite: a test binary in a build directory, and the test list in the source tree."""

    name = "nats_c"

    def __init__(self, build: Path) -> None:
        self._program = build / "bin" / "testsuite"
        cache = (build / "CMakeCache.txt").read_text()
        source = re.search(r"^CMAKE_HOME_DIRECTORY:INTERNAL=(.*)$", cache, re.MULTILINE)
        if source is None or not self._program.exists():
            raise SystemExit(f"expected a build of the C client with tests in {build}")
        self._source_dir = Path(source[1]) / "test"

    def list_tests(self) -> list[str]:
        return re.findall(r"^_test\((\w+)\)", (self._source_dir / "list_test.txt").read_text(), re.MULTILINE)

    def command(self, test: str) -> list[str]:
        return [str(self._program), test]

    def prepare_work_dir(self, test_dir: Path) -> Path:
        # Work on a copy, because the tests write fixed file names to their working directory.
        work = Path(shutil.copytree(self._source_dir, test_dir / "work", ignore=shutil.ignore_patterns("*.c")))
        # The suite's servers log to server.log, which one test reads and the suite deletes. The hard link preserves it.
        log = test_dir / SERVERS_LOG
        log.touch()
        os.link(log, work / "server.log")
        return work

    def log_flags(self, test_dir: Path) -> list[str]:
        return []

    def environment(self) -> dict[str, str]:
        return {"NATS_TEST_SERVER_VERSION": f"nats-server: {RELEASE}"}

    def verdict(self, code: int, output: str) -> Verdict:
        return Verdict.PASSED if code == 0 and "ALL PASSED" in output else Verdict.FAILED

    def reason(self, output: str) -> str:
        # Report the failed step, the client error and any crash: a failed step leaves callbacks that may crash later.
        return "; ".join(match.strip() for match in NATS_C_FAILURE.findall(ANSI_COLOR.sub("", output)))


class NatsPy:
    """The nats.py suite: a checkout, and an interpreter with pytest, pytest-asyncio, aiohttp and nkeys."""

    name = "nats_py"

    def __init__(self, checkout: Path, python: str) -> None:
        self._checkout = checkout
        self._python = python
        if not (checkout / PYTHON_TESTS / "test_client.py").exists():
            raise SystemExit(f"expected a checkout of the Python client in {checkout}")

    def list_tests(self) -> list[str]:
        listed = subprocess.run(
            [*self._pytest(), "--collect-only", "-q", PYTHON_TESTS],
            cwd=self._checkout,
            env={**os.environ, **self.environment()},
            capture_output=True,
            text=True,
            check=True,
        )
        return [line.removeprefix(f"{PYTHON_TESTS}/") for line in listed.stdout.splitlines() if "::" in line]

    def command(self, test: str) -> list[str]:
        return [*self._pytest(), "-q", f"{PYTHON_TESTS}/{test}"]

    def prepare_work_dir(self, test_dir: Path) -> Path:
        # Run in the checkout: the tests use relative certificate paths and write no files.
        return self._checkout

    def log_flags(self, test_dir: Path) -> list[str]:
        return ["-l", str(test_dir / SERVERS_LOG)]

    def environment(self) -> dict[str, str]:
        source = str(self._checkout / "nats" / "src")
        return {"PYTHONPATH": source, "NATS_SERVER_VERSION": RELEASE, "PYTHONDONTWRITEBYTECODE": "1"}

    def verdict(self, code: int, output: str) -> Verdict:
        if code != 0:
            return Verdict.FAILED
        return Verdict.PASSED if re.search(r"\b1 passed\b", output) else Verdict.SKIPPED

    def reason(self, output: str) -> str:
        failure = PYTEST_SUMMARY.search(output) or PYTEST_ERROR.search(output)
        return failure[1].strip() if failure else ""

    def _pytest(self) -> list[str]:
        # One test relies on another having imported unittest.mock.
        start = "import sys, unittest.mock, pytest; sys.exit(pytest.main(sys.argv[1:]))"
        return [self._python, "-c", start, "-p", "no:cacheprovider", "-o", "asyncio_mode=auto"]
