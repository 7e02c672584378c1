"""Takes a site through the trial of its hub's settings: it checks them, applies them, and confirms or reverts them.

See `docs/design/site-settings.md#the-trial`.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.site_settings import find_hub_remote, find_site_directory, has_own_ca, list_trusted_cas
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.files.atomic_write import is_disk_full
from natsfleet.shared.process.control import SendToHub
from natsfleet.shared.telemetry.log import Level
from natsfleet.shared.wire.site_settings import Failure, FailureKind, Offer, SettingsState, SiteSettings
from natsfleet.supervisor.reload.coordinator import ReloadCoordinator
from natsfleet.supervisor.reload.result import ReloadError
from natsfleet.supervisor.site import restart
from natsfleet.supervisor.site.files import SettingsFiles

RETRY_NS: Final = 2 * SECOND
"""How often the site looks for room on a full disk."""
RESTORE_RETRY_NS: Final = 10 * SECOND
CA_RETRY_NS: Final = 3600 * SECOND
"""No rollout repeats an offer that changes only the CAs, so the site forgets its failure after this time."""
LINE_BYTES_FACTOR: Final = 16
"""A server accepts lines of this many times `max_control_line` from another."""


class _Phase(Enum):
    IDLE = auto()
    APPLYING = auto()
    TRYING = auto()
    RESTORING = auto()


class _Timer(NamedTuple):
    due_ns: int
    action: Callable[[], None]


class SettingsTrial:
    """Has at most one offer on trial. `send` passes a message to the router, and `restart_node` begins a restart."""

    def __init__(
        self,
        reloads: ReloadCoordinator,
        *,
        log: Callable[[Level, str], None],
        send: Callable[[SendToHub], None],
        restart_node: Callable[[], None],
    ) -> None:
        self._reloads = reloads
        self._log = log
        self._send = send
        self._restart_node = restart_node
        self._files = SettingsFiles(find_site_directory(reloads.options))
        self._confirmed = SiteSettings()
        self._cas = _list_cas(reloads.options)
        """The CAs in use when the last trial began."""
        self._phase = _Phase.IDLE
        self._offer = Offer(settings=self._confirmed)
        """The latest offer that was not ignored."""
        self._failure: Failure | None = None
        self._timer: _Timer | None = None
        self._is_node_ready = False
        self._has_reached_hub = False

    def start(self) -> None:
        """Go on with the trial that has restarted the node, or report one that has not survived a restart."""
        reason, trial = restart.take_reason(), None
        with suppress(ConfigError):  # The start has read the file that it uses.
            self._confirmed = (self._files.read_confirmed() or self._offer).settings
            trial = self._files.read_trial()
        if trial is None:
            restart.end_trial()
            return
        # The hub leaves out the CAs that the site has.
        is_same_ca = trial.settings.ca_pem == self._confirmed.ca_pem
        self._offer = replace(trial, settings=replace(trial.settings, ca_pem="")) if is_same_ca else trial
        if restart.is_on_trial():
            self._await_hub(needs_new_link=False)
        else:
            self._fail("reverted", reason or "the server ended before it had reached the hub with them")

    def stop(self) -> None:
        """Drop a trial because the operator stops the node. The hub offers it again."""
        if restart.is_on_trial():
            restart.end_trial()
            self._files.remove_trial(ca_pem=self._confirmed.ca_pem)

    def next_deadline_ns(self) -> int | None:
        return None if self._timer is None else self._timer.due_ns

    def poll(self, now_ns: int) -> None:
        if (timer := self._timer) is not None and now_ns >= timer.due_ns:
            self._timer = None
            timer.action()

    def report(self, *, needs_new_link: bool = False) -> None:
        """Tell the hub the state. While the options are not the confirmed ones, their CAs do not count."""
        options = self._reloads.options
        remote = find_hub_remote(options)
        state = SettingsState(
            revision=self._confirmed.revision,
            digest=self._confirmed.digest,
            trial=self._offer.id if self._phase is _Phase.TRYING else "",
            failure=self._failure,
            cas=_list_cas(options) if self._phase is _Phase.IDLE else self._cas,
            has_own_ca=remote is not None and has_own_ca(remote),
            line_bytes_max=LINE_BYTES_FACTOR * options.max_control_line_bytes,
        )
        self._send(SendToHub(message=state, needs_new_link=needs_new_link))

    # Checking and applying.

    def on_offer(self, offer: Offer) -> None:
        """During a trial, an offer is ignored. The hub repeats it when the state changes."""
        failure = self._failure
        has_failed = failure is not None and (failure.offer, failure.attempt) == (offer.id, offer.attempt)
        settings = self._complete(offer.settings)
        if self._phase is not _Phase.IDLE or has_failed or settings == self._confirmed:
            return
        running = self._reloads.options
        self._offer, self._cas, self._timer = offer, _list_cas(running), None
        try:
            self._files.write_trial(replace(offer, settings=settings), ca_pem=offer.settings.ca_pem)
        except OSError as error:
            self._fail("postponed" if is_disk_full(error) else "refused", f"cannot store them: {error.strerror}")
            return
        restart.begin_trial()
        try:
            preview = self._reloads.preview()
            if preview.options.fleet.template_file != running.fleet.template_file:
                raise ReloadError("the site's own template_file has changed, and has not been reloaded")
        except ReloadError as error:
            self._fail("refused", str(error))
            return
        self._phase, self._failure = _Phase.APPLYING, None
        if preview.needs_restart:
            self._log("INF", f"Restarting to try {self._describe()}, which a reload cannot apply")
            self._restart_node()
        else:
            self._log("INF", f"Trying {self._describe()}")
            needs_new_link = not self._only_adds_cas(settings, _list_cas(preview.options))
            self._reloads.reload(partial(self._on_applied, needs_new_link=needs_new_link))

    def _complete(self, settings: SiteSettings) -> SiteSettings:
        return replace(settings, ca_pem=settings.ca_pem or self._confirmed.ca_pem)

    def _only_adds_cas(self, settings: SiteSettings, cas: list[str] | None) -> bool:
        """Such a change cannot cut the site off. The first CA is more than that, because it ends the system's roots."""
        if (settings.texts, settings.urls) != (self._confirmed.texts, self._confirmed.urls):
            return False
        if not self._cas or not cas:
            return self._cas == cas
        return set(self._cas) <= set(cas)

    def _on_applied(self, error: str, *, needs_new_link: bool) -> None:
        if error:
            self._fail("refused", error)
        else:
            self._await_hub(needs_new_link=needs_new_link)

    # Confirming.

    def _await_hub(self, *, needs_new_link: bool) -> None:
        self._phase, self._has_reached_hub = _Phase.TRYING, False
        self._schedule(self._offer.confirm_s * SECOND, self._on_timeout)
        self.report(needs_new_link=needs_new_link)

    def on_confirmation(self, trial: str) -> None:
        if self._phase is _Phase.TRYING and trial == self._offer.id:
            self._has_reached_hub = True
            self._confirm_if_proven()

    def on_node_ready(self) -> None:
        self._is_node_ready = True
        self._confirm_if_proven()

    def _confirm_if_proven(self) -> None:
        if not (self._phase is _Phase.TRYING and self._has_reached_hub and self._is_node_ready):
            return
        try:
            self._files.confirm_trial()
        except OSError as error:
            self._revert(f"cannot store them: {error.strerror}")
            return
        restart.end_trial()
        self._confirmed = self._complete(self._offer.settings)
        self._phase, self._timer = _Phase.IDLE, None
        self._files.remove_trial(ca_pem=self._confirmed.ca_pem)
        self._log("INF", f"Confirmed {self._describe()}")
        self.report()

    # Reverting.

    def _on_timeout(self) -> None:
        what = "become ready" if self._has_reached_hub else "reach the hub"
        self._revert(f"the server did not {what} with them within {self._offer.confirm_s} s")

    def _revert(self, reason: str) -> None:
        restart.end_trial()
        self._phase, self._timer = _Phase.RESTORING, None
        try:
            preview = self._reloads.preview()
        except ReloadError as error:
            self._on_restored(str(error), reason=reason)
            return
        if preview.needs_restart:
            self._log("WRN", f"Restarting to revert {self._describe()}")
            restart.leave_reason(reason)
            self._restart_node()
        else:
            self._reloads.reload(partial(self._on_restored, reason=reason))

    def _on_restored(self, error: str, *, reason: str) -> None:
        """The earlier settings fail only if the site's own files have changed. A restart would then end the node."""
        if error:
            self._log("ERR", f"Cannot return to the earlier settings, and will keep trying: {error.strip()}")
            self._schedule(RESTORE_RETRY_NS, partial(self._revert, reason))
        else:
            self._fail("reverted", reason)

    def _fail(self, kind: FailureKind, reason: str) -> None:
        """End the offer. The confirmed settings are in use."""
        offer, reason = self._offer, restart.shorten_reason(reason)
        restart.end_trial()
        self._files.remove_trial(ca_pem=self._confirmed.ca_pem)
        self._phase = _Phase.IDLE
        self._failure = Failure(
            kind=kind, offer=offer.id, revision=offer.settings.revision, attempt=offer.attempt, reason=reason
        )
        self._log("ERR", f"{kind.capitalize()} {self._describe()}: {reason}")
        if kind == "postponed":
            self._schedule(RETRY_NS, self._look_for_room)
        elif offer.settings.digest == self._confirmed.digest:
            self._schedule(CA_RETRY_NS, self._forget_failure)
        self.report()

    def _look_for_room(self) -> None:
        if self._files.has_room():
            self._forget_failure()
        else:
            self._schedule(RETRY_NS, self._look_for_room)

    def _forget_failure(self) -> None:
        """The hub then offers what it has for the site by now."""
        self._failure = None
        self.report()

    def _schedule(self, delay_ns: int, action: Callable[[], None]) -> None:
        self._timer = _Timer(time.monotonic_ns() + delay_ns, action)

    def _describe(self) -> str:
        settings = self._offer.settings
        return f"the hub's settings of revision {settings.revision}{' with new CAs' if settings.ca_pem else ''}"


def _list_cas(options: Options) -> list[str] | None:
    remote = find_hub_remote(options)
    return None if remote is None else list_trusted_cas(remote)
