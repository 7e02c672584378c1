"""Sends reloaded options to the roles, and reports completion once all have applied them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field
from msgspec.structs import replace

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.control import (
    OPENING_TIMEOUT_S,
    ApplyJwts,
    CatchUp,
    ChangeAccounts,
    Reload,
    ReloadRejections,
)
from natsfleet.shared.telemetry.boundary import append_to_report_file, describe_error
from natsfleet.shared.telemetry.log import Level
from natsfleet.supervisor.lifecycle.role_process import RoleProcess
from natsfleet.supervisor.log.writer import LogWriter
from natsfleet.supervisor.reload.reloader import Reloader
from natsfleet.supervisor.reload.result import InternalReloadError, ReloadError, ReloadPreview, ReloadResult
from natsfleet.supervisor.status_files import StatusFiles

if TYPE_CHECKING:
    from natsfleet.supervisor.reload.certificates import CertificateWatch

RELOAD_TIMEOUT_NS: Final = 2_000_000_000
"""How long to wait for the roles before treating a reload as complete."""
WATCH_INTERVAL_NS: Final = 1_000_000_000


Requester = Callable[[str], None]
"""Is told the error of the reload that it has asked for, or an empty string."""


class PendingReload(Struct, kw_only=True):
    """A reload that `roles` must apply by `deadline_ns`. `loaded_at_ns` identifies the reload.

    A reload is only logged and acknowledged once it is in effect. A dead or unresponsive role delays that by at most
    `RELOAD_TIMEOUT_NS`.

    The first router passes JetStream's new subscriptions on only when both have applied the reload. `further_routers`
    are therefore asked to catch up with it after all `roles` have answered.
    """

    roles: set[str]
    line: str
    loaded_at_ns: int
    deadline_ns: int
    requester: Requester | None = None
    level: Level = "INF"
    further_routers: set[str] = field(default_factory=set)

    def on_applied(self, role: str, *, loaded_at_ns: int) -> None:
        """Record that a role has applied the reload identified by `loaded_at_ns`."""
        if loaded_at_ns == self.loaded_at_ns:
            self.roles.discard(role)

    def on_role_exit(self, role: str) -> None:
        """Stop waiting for a role that exited. It will be restarted with the new options."""
        self.roles.discard(role)
        self.further_routers.discard(role)

    def start_catch_up(self) -> list[str]:
        """Return the routers that must be asked to catch up now, and wait for them once more."""
        if self.roles:
            return []
        self.roles = self.further_routers
        self.further_routers = set()
        return sorted(self.roles)

    def is_complete(self, *, now_ns: int) -> bool:
        """Return whether every role has applied the reload or the deadline has passed."""
        return not (self.roles or self.further_routers) or now_ns >= self.deadline_ns


class ReloadCoordinator:
    """Runs reloads, and completes them in the order of their starts. `running` is a live view of the role processes."""

    def __init__(
        self,
        reloader: Reloader,
        *,
        running: Mapping[str, RoleProcess],
        log: LogWriter,
        status_files: StatusFiles,
        wall_ns: Callable[[], int],
        monotonic_ns: Callable[[], int],
    ) -> None:
        self.reloader = reloader
        self._running = running
        self._log = log
        self._status_files = status_files
        self._wall_ns = wall_ns
        self._monotonic_ns = monotonic_ns
        self._pending: deque[PendingReload] = deque()
        self._certificates: CertificateWatch | None = None
        self._watch_due_ns: int | None = None
        self._rejections = ReloadRejections()
        self._postponed: list[Requester | None] = []
        self._postponed_until_ns: int | None = None

    @property
    def options(self) -> Options:
        """The most recently loaded options."""
        return self.reloader.options

    def reload(self, requester: Requester | None = None) -> None:
        """Reread the configuration. The outcome is logged and sent to `requester`."""
        if self._monotonic_ns() < (self._postponed_until_ns or 0):
            self._log.write("INF", "The reload waits until the streams are open")
            self._postponed.append(requester)
            return
        with self._boundary("a reload", on_failure=partial(self._reject_reload, requester)):
            reloaded = self.reloader.reload(wall_ns=self._wall_ns())
            self._report(replace(self._rejections, reload_error=""))
            self._broadcast(reloaded, requester)

    def preview(self) -> ReloadPreview:
        """Return what the files have now. Raise ReloadError for any failure."""
        outcomes: list[ReloadPreview | ReloadError] = []
        with self._boundary("a reload", on_failure=outcomes.append):
            outcomes.append(self.reloader.preview())
        (outcome,) = outcomes
        if isinstance(outcome, InternalReloadError):
            self._log_failure("Failed to check the configuration", outcome)
        if isinstance(outcome, ReloadError):
            raise outcome
        return outcome

    def on_streams_report(self, *, are_open: bool) -> None:
        """Postpone reloads while the first start serves only some accounts. A new import could lead to a closed stream."""
        if are_open:
            self._postponed_until_ns = 0
        elif self._postponed_until_ns is None:
            self._postponed_until_ns = self._monotonic_ns() + OPENING_TIMEOUT_S * 1_000_000_000

    def update_accounts(self, request: ApplyJwts, requester: Requester) -> None:
        """Apply account JWTs from the resolver."""
        with self._boundary("an update of accounts", on_failure=partial(self._reject_accounts, requester)):
            updated = self.reloader.update_accounts(request.tokens, request.parsed)
            if not self._pending and updated.changes is not None and not updated.changes.names:
                self._respond(requester)
            else:
                self._broadcast(updated, requester)

    def on_applied(self, role: str, *, loaded_at_ns: int) -> None:
        for pending in self._pending:
            pending.on_applied(role, loaded_at_ns=loaded_at_ns)

    def on_role_ready(self, process: RoleProcess) -> None:
        """Tell a router what has been rejected."""
        if process.spec.number and self._rejections != ReloadRejections():
            process.send(self._rejections)

    def on_role_exit(self, role: str) -> None:
        for pending in self._pending:
            pending.on_role_exit(role)

    def next_deadline_ns(self) -> int | None:
        if self._pending:
            return self._pending[0].deadline_ns
        return self._postponed_until_ns if self._postponed else self._watch_due_ns

    def poll(self, now_ns: int) -> None:
        """Complete the reloads that are in effect or whose deadlines have passed. Watch the certificates."""
        for pending in self._pending:
            for router in pending.start_catch_up():
                self._running[router].send(CatchUp(loaded_at_ns=pending.loaded_at_ns))
        while self._pending and self._pending[0].is_complete(now_ns=now_ns):
            self._complete(self._pending.popleft())
        while self._postponed and now_ns >= (self._postponed_until_ns or 0):
            self.reload(self._postponed.pop(0))
        if not self.options.fleet.reload_certificates:
            self._certificates = self._watch_due_ns = None
            self._report(replace(self._rejections, certificate_error=""))
        elif self._watch_due_ns is None or now_ns >= self._watch_due_ns:
            self._watch_due_ns = now_ns + WATCH_INTERVAL_NS
            with self._boundary("a certificate renewal", on_failure=self._reject_certificates):
                self._renew_certificates(now_ns)

    def _renew_certificates(self, now_ns: int) -> None:
        watch = self._certificates = self._certificates or self.reloader.watch_certificates()
        if renewed := watch.poll(self.options, now_ns=now_ns, wall_ns=self._wall_ns()):
            self.reloader.replace_options(renewed.options)
            self._broadcast(renewed, None, only_certificates=True)
        if renewed or not watch.has_changes:
            self._report(replace(self._rejections, certificate_error=""))

    @contextmanager
    def _boundary(self, unit: str, *, on_failure: Callable[[ReloadError], None]) -> Iterator[None]:
        """Pass any exception to `on_failure`. The options are replaced only after every step that reads or checks them."""
        try:
            yield
        except ReloadError as error:
            on_failure(error)
        except BaseException as error:  # A panic in a Rust library is not an `Exception`. Signals raise nothing here.
            append_to_report_file(unit, error, on_error=partial(self._log.write, "WRN"))
            on_failure(InternalReloadError(error, describe_error(unit, error, error)))

    def _log_failure(self, what: str, error: ReloadError) -> None:
        for line in error.traceback if isinstance(error, InternalReloadError) else ():
            self._log.write("ERR", line)
        self._log.write("ERR", f"{what}: {str(error).rstrip()}")

    def _reject_reload(self, requester: Requester | None, error: ReloadError) -> None:
        self._log_failure("Failed to reload server configuration", error)
        self._report(replace(self._rejections, reload_error=error.summary))
        self._respond(requester, error=str(error))

    def _reject_accounts(self, requester: Requester, error: ReloadError) -> None:
        self._log_failure("Failed to update accounts, keeping the current ones", error)
        self._respond(requester, error=str(error))

    def _reject_certificates(self, error: ReloadError) -> None:
        if str(error) != self._rejections.certificate_error:
            self._log_failure("Failed to reload TLS files, keeping the current ones", error)
        self._report(replace(self._rejections, certificate_error=str(error)))

    def _report(self, rejections: ReloadRejections) -> None:
        if rejections != self._rejections:
            self._rejections = rejections
            for process in self._running.values():
                if process.spec.number:
                    process.send(rejections)

    def _broadcast(
        self, reloaded: ReloadResult, requester: Requester | None, *, only_certificates: bool = False
    ) -> None:
        for warning in reloaded.warnings:
            self._log.write("WRN", warning)
        *changes, final_line = reloaded.lines
        for line in changes:
            self._log.write(reloaded.level, line)
        if reloaded.changes is None:
            # The options are in force, so the roles must get them in any case.
            with self._boundary("a reload", on_failure=partial(self._log_failure, "Failed to write the status files")):
                self._status_files.apply_reload(reloaded.options)
        loaded_at_ns = self._wall_ns()
        pending = PendingReload(
            roles=set(self._running),
            further_routers={name for name, process in self._running.items() if process.spec.number > 1},
            line=final_line,
            loaded_at_ns=loaded_at_ns,
            deadline_ns=self._monotonic_ns() + RELOAD_TIMEOUT_NS,
            requester=requester,
            level=reloaded.level,
        )
        self._pending.append(pending)
        for process in self._running.values():
            if reloaded.changes is None:
                process.send(
                    Reload(options=reloaded.options, loaded_at_ns=loaded_at_ns, only_certificates=only_certificates)
                )
            else:
                process.send(ChangeAccounts(changes=reloaded.changes, loaded_at_ns=loaded_at_ns))

    def _complete(self, pending: PendingReload) -> None:
        self._log.write(pending.level, pending.line)
        self._respond(pending.requester)

    def _respond(self, requester: Requester | None, *, error: str = "") -> None:
        if requester is not None:
            requester(error)
