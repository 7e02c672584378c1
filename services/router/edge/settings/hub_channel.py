"""A site's end of the messages about settings. It passes them between the hub and the supervisor, which decides."""

from __future__ import annotations

from collections.abc import Callable

from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.process.control import ReceivedFromHub, SendToHub
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.site_settings import SettingsState, ToHub, encode_control, parse_to_site
from natsfleet.shared.wire.untrusted_json import InvalidJsonError


class HubChannel:
    """Takes messages only from the connection on which the site has logged in with its key."""

    def __init__(self, engine: ForwardingEngine, to_supervisor: Callable[[ReceivedFromHub], None], log: Logger) -> None:
        self._engine = engine
        self._to_supervisor = to_supervisor
        self._log = log
        self._cid: int | None = None
        self._state: SettingsState | None = None

    def on_connected(self, cid: int) -> None:
        self._cid = cid
        if self._state is not None:
            self._send(self._state)

    def on_hub_message(self, cid: int, text: bytes) -> None:
        if cid != self._cid:
            return
        try:
            self._to_supervisor(ReceivedFromHub(message=parse_to_site(text)))
        except InvalidJsonError as error:
            self._log.warn(f"Ignoring a message from the hub that this release cannot read: {error}")

    def on_supervisor_message(self, record: SendToHub) -> None:
        if isinstance(record.message, SettingsState):
            self._state = record.message
        if record.needs_new_link and self._cid is not None:
            self._engine.close(self._cid, CloseReason.CLIENT_CLOSED)
            self._cid = None
        self._send(record.message)

    def _send(self, message: ToHub) -> None:
        """The engine drops what is sent to a connection that has closed."""
        if self._cid is not None:
            self._engine.send_to_peer(self._cid, encode_control(message))
