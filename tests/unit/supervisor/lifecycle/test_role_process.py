"""Tests for describing a role's exit status."""

import pytest

from natsfleet.supervisor.lifecycle.role_process import describe_exit


@pytest.mark.parametrize(
    ("status", "text"),
    [
        (9, "was killed by SIGKILL"),
        (139, "was killed by SIGSEGV"),
        (3 << 8, "exited with code 3"),
        (0, "exited with code 0"),
    ],
)
def test_describe_exit_status(status: int, text: str) -> None:
    assert describe_exit(status) == text
