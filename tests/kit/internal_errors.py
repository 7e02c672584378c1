"""A pytest plugin that fails a test if a natsfleet process reported an internal error or crashed while it ran.

Every process that a test starts inherits the name of a report file, so it does not matter where the server logs.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

from natsfleet.shared.telemetry.boundary import REPORT_FILE_VARIABLE

_FILE = pytest.StashKey[Path]()
_EXPECTED = pytest.StashKey[list[str]]()


def minimal_environment() -> dict[str, str]:
    """Return the variables that a command needs if it does not inherit the test's environment."""
    return {name: os.environ[name] for name in ("PATH", REPORT_FILE_VARIABLE) if name in os.environ}


def pytest_configure(config: pytest.Config) -> None:
    descriptor, name = tempfile.mkstemp(prefix="natsfleet-internal-errors-")
    os.fchmod(descriptor, 0o666)  # Some servers run as another user.
    os.close(descriptor)
    config.stash[_FILE], os.environ[REPORT_FILE_VARIABLE] = Path(name), name
    config.add_cleanup(Path(name).unlink)


@pytest.fixture
def expect_internal_error(request: pytest.FixtureRequest):
    """`expect_internal_error(text)`: the test must cause an internal error whose first line contains `text`."""
    return request.node.stash.setdefault(_EXPECTED, []).append


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, None, None]:
    """Check the reports after all fixtures have stopped their servers."""
    try:
        yield
    finally:
        with item.config.stash[_FILE].open("r+", errors="replace") as file:
            text = file.read()
            file.truncate(0)
    reports = re.findall(r"^\S.*\n(?:  .*\n)*", text, re.MULTILINE)
    expected = item.stash.get(_EXPECTED, [])
    summaries = [report.partition("\n")[0] for report in reports]
    for report, summary in zip(reports, summaries, strict=True):
        if not any(part in summary for part in expected):
            pytest.fail(f"A server reported an error that the test did not expect:\n{report}", pytrace=False)
    for part in expected:
        if not any(part in summary for summary in summaries):
            pytest.fail(f"No server reported the expected internal error {part!r}", pytrace=False)
