"""What a reload of the configuration gives: new options with the lines to log, or one reason why not.

The decision what may change while running belongs to `services.shared.config`; this is the shape in which the
supervisor takes it (operations 4.2: all or nothing).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec import Struct

from services.shared.config.options.node import Options
from services.shared.telemetry.log import Level

if TYPE_CHECKING:
    from services.shared.config.account_changes import AccountChanges


class ReloadError(Exception):
    """The new configuration is not taken; the text stands behind `Failed to reload server configuration:`."""


class Reloaded(Struct, frozen=True, kw_only=True):
    """The options now in force and the lines that say what changed, the closing one included; `level` is theirs."""

    options: Options
    lines: tuple[str, ...]
    level: Level = "INF"
    changes: AccountChanges | None = None
    """Set where accounts have changed and nothing else."""


Reload = Callable[[Options], Reloaded]
"""Reads the configuration again and compares it with the options in force. Raises ReloadError."""
