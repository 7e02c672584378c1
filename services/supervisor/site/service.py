"""Serves the hub's messages, which the router of an enrolled site passes to its supervisor."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import assert_never

from natsfleet.shared.process.control import SendToHub
from natsfleet.shared.wire.site_settings import Confirmation, Offer, ReadLog, ToSite
from natsfleet.supervisor.lifecycle.role_process import RoleProcess
from natsfleet.supervisor.log.writer import LogWriter
from natsfleet.supervisor.reload.coordinator import ReloadCoordinator
from natsfleet.supervisor.site.recent_log import RecentLog
from natsfleet.supervisor.site.trial import SettingsTrial


class SiteService:
    """`running` is a live view of the role processes."""

    def __init__(
        self,
        reloads: ReloadCoordinator,
        recent_log: RecentLog,
        *,
        running: Mapping[str, RoleProcess],
        log: LogWriter,
        restart_node: Callable[[], None],
    ) -> None:
        self._recent_log = recent_log
        self._running = running
        self.trial = SettingsTrial(reloads, log=log.write, send=self._send, restart_node=restart_node)

    def on_message(self, message: ToSite) -> None:
        match message:
            case Offer():
                self.trial.on_offer(message)
            case Confirmation():
                self.trial.on_confirmation(message.trial)
            case ReadLog():
                self._send(SendToHub(message=self._recent_log.read_page(message)))
            case _:
                assert_never(message)

    def _send(self, record: SendToHub) -> None:
        """Only the first router has leafnode connections."""
        for process in self._running.values():
            if process.spec.number == 1:
                process.send(record)
