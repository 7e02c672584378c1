"""Makes a server's fsyncs slow or lets them hang, through an LD_PRELOAD library (`slow_disks.c`)."""

from __future__ import annotations

from pathlib import Path

from tests.kit.preload import build_preload_library

HUNG_MS = 10**9


class SlowDisk:
    """Controls the fsync latency of the server that stores its data in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._control = directory.with_name(f"{directory.name}.delay")

    def environment(self) -> dict[str, str]:
        """Return the environment variables that enable the delay in a server."""
        return {"LD_PRELOAD": str(build_preload_library("slow_disks")), "SLOW_DISK_CONTROL": str(self._control)}

    def set_delay(self, milliseconds: int) -> None:
        """Set the delay of each fsync, including those in progress."""
        replacement = self._control.with_suffix(".new")
        replacement.symlink_to(str(milliseconds))
        replacement.rename(self._control)
