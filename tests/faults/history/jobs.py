"""One job of the command line, which runs in a process of its own."""

from __future__ import annotations

import io
import tempfile
import traceback
from contextlib import redirect_stdout
from pathlib import Path

import trio

from tests.faults.history.clients import Recorder
from tests.faults.history.runs import Run, summarize


async def run_and_report(run: Run) -> bool:
    """Print the failures and a summary, and return whether the run has passed."""
    recorder, failures = Recorder(), []
    with tempfile.TemporaryDirectory() as folder, redirect_stdout(io.StringIO()) as logs:
        try:
            await run.record(Path(folder), recorder)
        except Exception:
            last_faults = recorder.history.faults[-2:]
            failures.append(f"{logs.getvalue()}\n{traceback.format_exc()}The run ended early after {last_faults}")
    failures += run.list_failures(recorder.history)
    summary = f"seed {run.seed}: {len(failures)} failures in {run.faults} faults; {summarize(recorder.history)}"
    print(*failures, summary, sep="\n\n", flush=True)
    return not failures


def run_job(run: Run) -> bool:
    return trio.run(run_and_report, run)
