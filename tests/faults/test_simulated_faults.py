"""J17: seeded cluster simulations of Raft, the WAL and streams. `tests/simulator` runs whole nodes.

A few fixed seeds run by default; `FAULT_CYCLES=N` runs N random ones. A failure prints the command that reproduces it.
"""

from __future__ import annotations

import os
import secrets
import subprocess

from tests.faults.lengths import cycles
from tests.kit.servers import REPOSITORY

PROGRAM = "natsfleet-sim-raft"
MIN_RAFT_RUNS = 20


def first_seed() -> int:
    """Return the first seed: random with `FAULT_CYCLES`, otherwise 1."""
    return secrets.randbits(32) if "FAULT_CYCLES" in os.environ else 1


def test_j17_raft_wal_and_stream_invariants_hold() -> None:
    build = ["cargo", "build", "--locked", "--quiet", "--manifest-path", "engine/Cargo.toml", "--bin", PROGRAM]
    # These are the flags of the stage `simulation`, so that its build is reused.
    flags = ["--config", "engine/checked.toml", "--package", "natsfleet-py", "--package", "natsfleet-sim"]
    subprocess.run([*build, *flags], cwd=REPOSITORY, check=True)
    program = REPOSITORY / "engine/target/debug" / PROGRAM
    command = [program, "--seed", str(first_seed()), "--runs", str(cycles(MIN_RAFT_RUNS))]
    result = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr + result.stdout
