"""Repeats a sample of the protocol tests on nodes with two routers. The step `two-routers` of `make faults` repeats all."""

import os
import subprocess
import sys

from tests.kit.servers import REPOSITORY

SAMPLE = (
    "accounts/test_imports.py",
    "clients/test_no_responders.py",
    "clients/test_subscriptions.py",
    "jetstream/test_batches.py",
    "jetstream/test_delivery.py",
)


def test_sample_passes_with_two_routers() -> None:
    command = [sys.executable, "-m", "pytest", "-q", "--server-kind", "ours", "-m", "not real and not long"]
    command += [f"tests/conformance/{path}" for path in SAMPLE]
    # These variables would make the inner run report to the outer one.
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "TEST_TIMES"))}
    environment["ROUTERS"] = "2"
    result = subprocess.run(command, cwd=REPOSITORY, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
