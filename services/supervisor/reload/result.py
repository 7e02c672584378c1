"""The outcome of a configuration reload: new options with the lines to log, or an error.

A reload is all or nothing. `natsfleet.shared.config` decides which options may change at run time.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec import Struct, field

from natsfleet.shared.config.load import ConfigFiles
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.telemetry.log import Level

if TYPE_CHECKING:
    from natsfleet.shared.config.jwt.account_changes import AccountChanges


class ReloadError(Exception):
    """The new configuration was rejected. The message is logged after `Failed to reload server configuration:`.

    `files` tells which drop-in files were found.
    """

    def __init__(self, text: str, files: ConfigFiles | None = None) -> None:
        super().__init__(text)
        self.files = files or ConfigFiles()

    @property
    def summary(self) -> str:
        """The reason for the monitoring port, which needs no login. The message itself may quote a password."""
        place = re.match(r"\S+:\d+:\d+|Parse error on line \d+", str(self))
        where = f" at {place[0].removeprefix('Parse error on ')}" if place else ""
        return f"the new one is invalid{where}; the log has the error"


class CertificateRejectedError(ReloadError):
    """A changed certificate file would lock clients out."""

    @property
    def summary(self) -> str:
        return f"of {self}"


class InternalReloadError(ReloadError):
    """An unexpected exception has ended the reload. `traceback` holds the lines for the log."""

    def __init__(self, cause: BaseException, traceback: list[str]) -> None:
        super().__init__(f"internal error ({type(cause).__name__}); see the server log")
        self.traceback = traceback

    @property
    def summary(self) -> str:
        return f"of an {self}"


class RestartNeededError(ReloadError):
    """The new `options` are valid, but only a restart can apply them."""

    def __init__(self, text: str, files: ConfigFiles, options: Options) -> None:
        super().__init__(text, files)
        self.options = options

    @property
    def summary(self) -> str:
        return f"the change needs a restart ({str(self).partition(':')[0]})"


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


class ReloadPreview(Struct, frozen=True, kw_only=True):
    """The options that the files have now, and whether only a restart can apply them."""

    options: Options
    needs_restart: bool


ReloadFunction = Callable[[Options], ReloadResult]
"""Rereads the configuration and compares it with the current options. Raises ReloadError."""
