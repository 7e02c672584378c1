"""Temporary folders that do not outlive this process. Nor does a server whose output goes to one; see `reaper`."""

from __future__ import annotations

import atexit
import os
import shutil
import subprocess
import tempfile
import threading
from contextlib import suppress
from pathlib import Path

from natsfleet.testing.errors import ServerError
from natsfleet.testing.launcher import build_command, build_environment
from natsfleet.testing.reaper import CREATED, REMOVED, encode_change


class _Reaper:
    """This process's reaper, which starts with the first folder."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None

    def report(self, change: str, folder: Path) -> None:
        """Raise BrokenPipeError if the reaper has died."""
        with self._lock:
            if self._process is None:
                self._process = subprocess.Popen(
                    build_command("natsfleet.testing.reaper"),
                    bufsize=0,
                    cwd="/",
                    env=build_environment(),
                    stdin=subprocess.PIPE,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    start_new_session=True,  # Signals for the test's process group must not reach it.
                )
            assert self._process.stdin is not None
            self._process.stdin.write(encode_change(change, os.path.realpath(folder)))

    def finish(self) -> None:
        """Let the reaper clean up now, and wait for it."""
        if self._process is not None:
            self._process.communicate()
            self._process = None

    def leave_to_parent(self) -> None:
        """Close the pipe in a forked child, which would otherwise keep its parent's servers alive."""
        self._lock = threading.Lock()
        if self._process is not None:
            assert self._process.stdin is not None
            self._process.stdin.close()
            self._process.returncode = 0  # It is not this process's child, so there is nothing to wait for.
            self._process = None


_reaper = _Reaper()
atexit.register(_reaper.finish)
os.register_at_fork(after_in_child=_reaper.leave_to_parent)


def create_folder(prefix: str) -> Path:
    """Create a temporary folder for a server."""
    folder = Path(tempfile.mkdtemp(prefix=prefix))
    try:
        _reaper.report(CREATED, folder)
    except BrokenPipeError:
        folder.rmdir()
        raise ServerError("the process that cleans up after the tests has been killed; run the tests again") from None
    return folder


def remove_folder(folder: Path) -> None:
    """Remove a folder whose server has ended."""
    shutil.rmtree(folder, ignore_errors=True)
    with suppress(BrokenPipeError):
        _reaper.report(REMOVED, folder)
