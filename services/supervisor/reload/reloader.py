"""Apply a configuration reload to the supervisor's options and log, or say what a reload would change.

A reload is all or nothing. The new log target is opened before anything else changes, so a failure leaves the old
configuration in effect.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.load import ConfigFiles
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.summary import ChangedFile, ConfigChanges, summarize
from natsfleet.shared.config.tls_blocks import list_tls_blocks
from natsfleet.shared.process.garbage import gc_paused
from natsfleet.shared.telemetry.log_stream import LogTargetError
from natsfleet.supervisor.log.writer import LogWriter
from natsfleet.supervisor.reload.result import (
    ReloadError,
    ReloadFunction,
    ReloadPreview,
    ReloadResult,
    RestartNeededError,
)

if TYPE_CHECKING:
    from natsfleet.shared.config.jwt.loaded_accounts import LoadedAccounts
    from natsfleet.shared.config.options.accounts import AccountOptions
    from natsfleet.supervisor.reload.certificates import CertificateWatch

_NOT_SETTINGS = frozenset(("config_digest", "file_warnings", "ignored_options"))


def _read(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return None


class Reloader:
    """Holds the current options. `reload_config` rereads the configuration and compares it with them.

    `check_options` raises ConfigError if a role would not start with some options.
    """

    def __init__(
        self,
        options: Options,
        files: ConfigFiles,
        *,
        log: LogWriter,
        reload_config: ReloadFunction,
        check_options: Callable[[Options], None],
    ) -> None:
        self._files = files
        self._check_options = check_options
        self.options = options
        self._accounts: LoadedAccounts | None = None
        self._log = log
        self._reload_config = reload_config

    @gc_paused()
    def reload(self, *, wall_ns: int) -> ReloadResult:
        """Reload the configuration and reconfigure the log. After any exception, nothing has changed."""
        reloaded = self._reload_config(self.options)
        if list_tls_blocks(reloaded.options):
            from natsfleet.supervisor.reload.certificates import check_changed_files  # Lazy import: needs TLS.

            check_changed_files(reloaded.options, in_use=self.options, wall_ns=wall_ns)
        # The files of issuers can change while the options stay the same.
        if reloaded.options != self.options or reloaded.options.fleet.issuers:
            self._check_roles(reloaded.options)
        if reloaded.options.log != self.options.log:
            try:
                self._log.reconfigure(reloaded.options.log)
            except LogTargetError as error:
                raise ReloadError(str(error)) from error
        self.replace_options(reloaded.options)
        self._files = reloaded.files
        return reloaded

    def preview(self) -> ReloadPreview:
        """Load and check the configuration without applying it. Raise ReloadError if the node would not start with it."""
        try:
            preview = ReloadPreview(options=self._reload_config(self.options).options, needs_restart=False)
        except RestartNeededError as error:
            preview = ReloadPreview(options=error.options, needs_restart=True)
        self._check_roles(preview.options)
        return preview

    def _check_roles(self, options: Options) -> None:
        """Raise ReloadError if a role would refuse the options, so that no other role applies them."""
        try:
            self._check_options(options)
        except ConfigError as error:
            raise ReloadError(str(error)) from None

    def compare_with_files(self) -> ConfigChanges:
        """Return what a reload would do. Call this only in a child process, because it uses up a reload's state."""

        options, in_use = self.options, self._files
        changes = ConfigChanges(
            action="none",
            running=summarize(options),
            in_use=tuple(map(os.path.abspath, in_use.contents)),
            drop_ins=in_use.drop_ins,
        )
        if not options.config_file:
            return changes
        on_disk = in_use
        try:
            try:
                reloaded = self._reload_config(options)
                changes, wanted, on_disk = replace(changes, action="reload"), reloaded.options, reloaded.files
            except RestartNeededError as error:
                changes, wanted, on_disk = (
                    replace(changes, action="restart", reason=str(error)),
                    error.options,
                    error.files,
                )
            self._check_options(wanted)
        except (ReloadError, ConfigError) as error:
            # A new variable or mount can make these files valid, so what is in use must still be reported.
            changes = replace(changes, action="invalid", reason=str(error).encode(errors="replace").decode())
            wanted, on_disk = options, error.files if isinstance(error, ReloadError) else on_disk
        files = [
            ChangedFile(path=os.path.abspath(path), content=content, mode=in_use.modes.get(path, 0o600))
            for path, content in in_use.contents.items()
            if _read(path) != content
        ]
        files += [ChangedFile(path=os.path.abspath(path)) for path in on_disk.drop_ins if path not in in_use.contents]
        referenced = in_use.referenced | {
            file.path: file.content for tls in list_tls_blocks(options) for file in tls.files
        }
        paths = [file.path for file in files]
        paths += [os.path.abspath(path) for path, content in referenced.items() if _read(path) != content]
        names = [name for name in Options.__struct_fields__ if getattr(options, name) != getattr(wanted, name)]
        if not paths and changes.action == "reload":
            return replace(changes, action="none")
        return replace(
            changes,
            wanted=summarize(wanted),
            paths=tuple(paths),
            files=tuple(files),
            options=tuple(
                name.removesuffix("_ns").removesuffix("_bytes") for name in names if name not in _NOT_SETTINGS
            ),
        )

    def replace_options(self, options: Options) -> None:
        self.options, self._accounts = options, None

    def watch_certificates(self) -> CertificateWatch:
        """Start watching the files of the `tls` blocks."""
        from pathlib import Path  # Imported lazily, like the watch: only needed with `reload_certificates`.

        from natsfleet.supervisor.reload.certificates import CertificateWatch

        return CertificateWatch(read_file=lambda path: Path(path).read_bytes(), check_options=self._check_roles)

    def update_accounts(self, tokens: Mapping[str, str], parsed: Iterable[AccountOptions] = ()) -> ReloadResult:
        """Apply account JWTs, keyed by account name. An empty JWT removes the account."""
        accounts, self._accounts = self._accounts, None  # An exception may leave it half changed.
        if accounts is None:
            # Imported lazily: only needed with a resolver.
            from natsfleet.shared.config.jwt.loaded_accounts import LoadedAccounts

            accounts = LoadedAccounts(self.options)
        changes = accounts.update(tokens, parsed)
        self.options, self._accounts = accounts.options, accounts
        line = f"Accounts updated: {len(changes.accounts)}, removed: {len(changes.removed)}"
        return ReloadResult(options=self.options, lines=(line,), level="DBG", changes=changes)
