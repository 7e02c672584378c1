"""Run the steps of a list such as .ci/faults.toml one after another, go on after a failure, and end with a summary.

Each step is a bash command, which runs in the current directory and finds this interpreter first on its PATH. A step
that has passed is skipped as long as the commit, the work tree and the list's `variables` stay the same. The logs and
the records of passed steps are in .ci/results.
"""

import argparse
import ctypes
import hashlib
import json
import os
import signal
import subprocess
import sys
import time
import tomllib
from collections import Counter, deque
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

RESULTS = Path(".ci/results")
CLEAN_UP_S = 60
"""How long an interrupted step may take to remove its mounts and namespaces. A second signal ends that time."""
FAILURE_LINES = 20
PR_SET_CHILD_SUBREAPER = 36
# Under `nohup`, the run outlives its terminal.
STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM} | (
    set() if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else {signal.SIGHUP}
)
AWAITED_SIGNALS = {*STOP_SIGNALS, signal.SIGCHLD}


class Outcome(NamedTuple):
    result: str
    seconds: float = 0


def git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], stdout=subprocess.PIPE, check=True).stdout


def hash_inputs(variables: list[str]) -> str:
    """Return a hash of the commit, of all changes that git does not ignore, and of these environment variables."""
    untracked = map(os.fsdecode, git("ls-files", "--others", "--exclude-standard", "-z").split(b"\0"))
    inputs = (
        git("rev-parse", "HEAD"),
        git("diff", "--binary", "--no-ext-diff", "HEAD", "--"),
        [(path, hashlib.sha256(Path(path).read_bytes()).digest()) for path in untracked if os.path.isfile(path)],
        [os.environ.get(name) for name in variables],
    )
    return hashlib.sha256(repr(inputs).encode()).hexdigest()


def reap(pid: int) -> int | None:
    """Collect all children that have ended, and return the exit code of `pid` if it is among them."""
    code = None
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == pid:
                code = os.waitstatus_to_exitcode(ended[1])
    return code


def kill_descendants() -> None:
    """Kill all processes below this one. It adopts the orphans, so no change of session or group hides them."""
    while children := Path(f"/proc/self/task/{os.getpid()}/children").read_text().split():
        for child in map(int, children):
            os.kill(child, signal.SIGKILL)
        os.wait()


def interrupt(pid: int) -> None:
    """Send a step what Ctrl-C would, and give it time to clean up."""
    os.killpg(pid, signal.SIGINT)
    deadline = time.monotonic() + CLEAN_UP_S
    while reap(pid) is None:
        received = signal.sigtimedwait(AWAITED_SIGNALS, max(deadline - time.monotonic(), 0))
        if received is None or received.si_signo in STOP_SIGNALS:
            return


def run_step(command: str, log: Path) -> Outcome:
    """Run a command until it ends or a signal stops the run, and leave none of its processes behind."""
    log.write_text(f"+ {command}\n")
    start = time.monotonic()
    pid = os.posix_spawnp(
        "bash",
        ["bash", "-euo", "pipefail", "-c", command],
        {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, log, os.O_WRONLY | os.O_APPEND, 0),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ],
        setsid=True,
        setsigmask=(),
        setsigdef=(*STOP_SIGNALS, signal.SIGPIPE, signal.SIGXFSZ),
    )
    try:
        while (code := reap(pid)) is None:
            if signal.sigwait(AWAITED_SIGNALS) in STOP_SIGNALS:
                interrupt(pid)
                return Outcome("interrupted", time.monotonic() - start)
        return Outcome("FAILED" if code else "passed", time.monotonic() - start)
    finally:
        kill_descendants()


def run_unless_passed(name: str, command: str, folder: Path, inputs: str) -> Outcome:
    log, record = folder / f"{name}.log", folder / f"{name}.passed"
    with suppress(FileNotFoundError, ValueError):
        passed_inputs, seconds = json.loads(record.read_text())
        if passed_inputs == inputs:
            print(f"== {name}: skipped, because it has passed with this commit and work tree", flush=True)
            return Outcome("passed earlier", seconds)
    record.unlink(missing_ok=True)
    print(f"== {name}: started at {time.strftime('%X')}, and writes to {log}", flush=True)
    outcome = run_step(command, log)
    if outcome.result == "passed":
        record.write_text(json.dumps([inputs, outcome.seconds]))
    elif outcome.result == "FAILED":
        with log.open(errors="replace") as lines:
            print("".join(deque(lines, FAILURE_LINES)).rstrip())
    print(f"== {name}: {outcome.result}", flush=True)
    return outcome


def print_summary(outcomes: dict[str, Outcome], folder: Path) -> None:
    print(f"\nSummary of {folder.name}:")
    width = max(map(len, outcomes))
    for name, (result, seconds) in outcomes.items():
        details = "" if result == "not run" else f"{seconds:6.0f} s  {folder / name}.log"
        print(f"{name:{width}}  {result:14}  {details}".rstrip())
    counts = Counter(outcome.result for outcome in outcomes.values())
    print(", ".join(f"{count} {result}" for result, count in counts.items()))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path, help="the list of steps")
    parser.add_argument("steps", nargs="*", default=[], help="the steps to run; the default is all")
    parser.add_argument("--fresh", action="store_true", help="also run the steps that have passed")
    parser.add_argument("--list", action="store_true", help="print the names of the steps, and run none")
    options = parser.parse_intermixed_args()
    plan = tomllib.loads(options.file.read_text())
    steps = plan["steps"]
    if unknown := [name for name in options.steps if name not in steps]:
        parser.error(f"unknown step {unknown[0]!r}. The steps are: {' '.join(steps)}")
    if options.list:
        print(*steps, sep="\n")
        return 0

    folder = RESULTS / options.file.stem
    folder.mkdir(parents=True, exist_ok=True)
    outcomes = dict.fromkeys(options.steps or steps, Outcome("not run"))
    if options.fresh:
        for name in outcomes:
            (folder / f"{name}.passed").unlink(missing_ok=True)
    inputs = hash_inputs(plan["variables"])
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
    signal.pthread_sigmask(signal.SIG_BLOCK, AWAITED_SIGNALS)
    for name in outcomes:
        outcomes[name] = run_unless_passed(name, steps[name], folder, inputs)
        if outcomes[name].result == "interrupted" or signal.sigpending() & STOP_SIGNALS:
            break
    print_summary(outcomes, folder)
    return 0 if all(outcome.result.startswith("passed") for outcome in outcomes.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
