"""Setting the process name and arguments."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import sys
from natsfleet.shared.linux.process import read_arguments, set_arguments, set_process_name
set_process_name("nats-server-with-a-long-name")
set_arguments(["short", "secret free"])
print(open("/proc/self/comm").read().strip())
print(read_arguments())
"""
ROOT = Path(__file__).resolve().parents[4]


def test_name_and_arguments_appear_in_proc() -> None:
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM, "--pass", "secret"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=20,
        check=True,
    )
    assert result.stdout.splitlines() == ["nats-server-wit", "['short', 'secret free']"]
