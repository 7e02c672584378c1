"""Steps or freezes a server's wall clock, through an LD_PRELOAD library (`wall_clocks.c`)."""

from __future__ import annotations

from pathlib import Path

from tests.kit.preload import build_preload_library


class WallClock:
    """Controls the wall clock of the server that stores its data in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._control = directory.with_name(f"{directory.name}.clock")

    def environment(self) -> dict[str, str]:
        """Return the environment variables that give a server this clock."""
        return {"LD_PRELOAD": str(build_preload_library("wall_clocks")), "WALL_CLOCK_CONTROL": str(self._control)}

    def set_offset(self, seconds: int) -> None:
        """Let the clock run this far ahead of the true time, or behind it if the number is negative."""
        self._set(str(seconds))

    def freeze(self, unix_time: int) -> None:
        """Stop the clock at this time."""
        self._set(f"={unix_time}")

    def _set(self, setting: str) -> None:
        replacement = self._control.with_suffix(".new")
        replacement.symlink_to(setting)
        replacement.rename(self._control)
