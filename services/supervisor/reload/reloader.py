"""Apply a configuration reload to the supervisor's options and log.

A reload is all or nothing. The new log target is opened before anything else changes, so a failure leaves the old
configuration in effect.
"""

from __future__ import annotations

from collections.abc import Mapping

from services.shared.config.options.node import Options
from services.shared.telemetry.log_stream import LogTargetError
from services.supervisor.log.writer import LogWriter
from services.supervisor.reload.result import ReloadError, ReloadFunction, ReloadResult


class Reloader:
    """Holds the current options. `reload_config` rereads the configuration and compares it with them."""

    __slots__ = ("_log", "_reload_config", "options")

    def __init__(self, options: Options, log: LogWriter, reload_config: ReloadFunction) -> None:
        self.options = options
        self._log = log
        self._reload_config = reload_config

    def reload(self) -> ReloadResult:
        """Reload the configuration and reconfigure the log. On ReloadError, nothing has changed."""
        reloaded = self._reload_config(self.options)
        if reloaded.options.log != self.options.log:
            try:
                self._log.reconfigure(reloaded.options.log)
            except LogTargetError as error:
                raise ReloadError(str(error)) from error
        self.options = reloaded.options
        return reloaded

    def update_accounts(self, tokens: Mapping[str, str]) -> ReloadResult:
        """Apply account JWTs, keyed by account name. An empty JWT removes the account."""
        # Imported lazily: only needed with a resolver.
        from services.shared.config.jwt.pushed_accounts import with_changed_accounts
        from services.shared.config.reload.account_changes import diff_accounts

        previous, self.options = self.options, with_changed_accounts(self.options, tokens)
        changes = diff_accounts(previous, self.options)
        line = f"Accounts updated: {len(changes.accounts)}, removed: {len(changes.removed)}"
        return ReloadResult(options=self.options, lines=(line,), level="DBG", changes=changes)
