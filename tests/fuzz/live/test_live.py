"""One round of every kind of input against each setup. Longer runs use `python -m tests.fuzz.live`."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.fuzz.live.setups import SETUPS
from tests.kit.warm_starts import REPOSITORY


@pytest.mark.parametrize("setup", [setup.name for setup in SETUPS])
def test_malformed_input_causes_no_fault(setup: str) -> None:
    # The run needs a process of its own, so that all its threads and servers are in its network namespace.
    command = [sys.executable, "-m", "tests.fuzz.live", "--seed", "1", "--setup", setup, "--inputs", "1"]
    run = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
    sent = re.search(rf"^{setup}: (\d+) inputs", run.stdout, re.MULTILINE)
    assert sent is not None and int(sent[1]) > 1000, run.stdout
