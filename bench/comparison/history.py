"""Records benchmark runs in `bench/history.ndjson`, one per line."""

from __future__ import annotations

import datetime
import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.kit.prerequisites import REPOSITORY

HISTORY = REPOSITORY / "bench" / "history.ndjson"


def build_entry(
    rows: Sequence[Mapping[str, Any]],
    *,
    commit: str,
    date: str,
    machine: Mapping[str, Any],
    nats_server: str,
    rounds: int,
) -> dict[str, Any]:
    """Build the history entry for a run."""
    return {
        "commit": commit,
        "date": date,
        "machine": dict(machine),
        "nats_server": nats_server,
        "rounds": rounds,
        "rows": list(rows),
    }


def append(path: Path, line: Mapping[str, Any]) -> None:
    """Append an entry as one line of JSON."""
    with path.open("a") as file:
        file.write(json.dumps(line, separators=(",", ":")) + "\n")


def current_commit() -> str:
    """Return the current commit hash, followed by `+` if the tree is dirty."""
    commit = _git("rev-parse", "HEAD")
    return f"{commit}+" if _git("status", "--porcelain", "--untracked-files=no") else commit


def current_date() -> str:
    """Return the current UTC time in ISO 8601, to the second."""
    return datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")


def machine_info() -> dict[str, Any]:
    """Return the CPU model and core count."""
    return {"cpu": cpu_model(Path("/proc/cpuinfo").read_text()), "cores": os.cpu_count()}


def cpu_model(cpuinfo: str) -> str:
    """Return the CPU model from the contents of /proc/cpuinfo, or "unknown"."""
    for line in cpuinfo.splitlines():
        name, _, value = line.partition(":")
        if name.strip() == "model name":
            return value.strip()
    return "unknown"


def _git(*arguments: str) -> str:
    result = subprocess.run(["git", *arguments], cwd=REPOSITORY, capture_output=True, text=True, check=False)
    return result.stdout.strip() if result.returncode == 0 else "unknown"
