"""Fast process exit."""

from __future__ import annotations

import subprocess
import sys

PROGRAM = """
import atexit
from natsfleet.shared.process.spawn import exit_immediately
atexit.register(print, "registered")
print("printed")
exit_immediately({code})
"""


def run(code: int) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", PROGRAM.format(code=code)], capture_output=True, text=True, timeout=20)


def test_exit_flushes_output_and_skips_atexit() -> None:
    result = run(3)
    assert (result.returncode, result.stdout, result.stderr) == (3, "printed\n", "")


def test_exit_code_is_truncated_to_one_byte() -> None:
    assert run(258).returncode == 2
