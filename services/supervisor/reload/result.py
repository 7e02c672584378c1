"""The outcome of a configuration reload: new options with the lines to log, or an error.

A reload is all or nothing. `services.shared.config` decides which options may change at run time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec import Struct, field

from services.shared.config.load import ConfigFiles
from services.shared.config.options.node import Options
from services.shared.telemetry.log import Level

if TYPE_CHECKING:
    from services.shared.config.jwt.account_changes import AccountChanges


class ReloadError(Exception):
    """The new configuration was rejected. The message is logged after `Failed to reload server configuration:`.

    `files` tells which drop-in files were found.
    """

    def __init__(self, text: str, files: ConfigFiles | None = None) -> None:
        super().__init__(text)
        self.files = files or ConfigFiles()


class RestartNeededError(ReloadError):
    """The new `options` are valid, but only a restart can apply them."""

    def __init__(self, text: str, files: ConfigFiles, options: Options) -> None:
        super().__init__(text, files)
        self.options = options


class ReloadResult(Struct, frozen=True, kw_only=True):
    """The new options and the lines to log at `level`.

    The last line reports completion; the others describe the changes.
    """

    options: Options
    lines: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    """Logged before the lines."""
    level: Level = "INF"
    changes: AccountChanges | None = None
    """Set if only accounts changed."""
    files: ConfigFiles = field(default_factory=ConfigFiles)


ReloadFunction = Callable[[Options], ReloadResult]
"""Rereads the configuration and compares it with the current options. Raises ReloadError."""
