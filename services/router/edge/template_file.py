"""The site's side of the template: keeps what the hub sends in a file that the configuration includes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from natsfleet.shared.config.site_template import format_template_file
from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.shared.net.replies import PendingRequests
from natsfleet.shared.process.control import ReloadOutcome
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.go_json.fields import JsonObject

RELOAD_ID: Final = 1 << 40
"""The other reload requests of a router count up from 1."""


class TemplateFile:
    """`request_reload` asks the supervisor, whose answer the owner passes to `on_reload_outcome`."""

    def __init__(self, request_reload: Callable[[int], None], log: Logger) -> None:
        self._request_reload = request_reload
        self._log = log
        self._lock = trio.StrictFIFOLock()
        self._reloads = PendingRequests[str]()
        self.refused: JsonObject | None = None
        """The hub's latest template, if it is not in use. The owner tries it again after each reload."""

    def on_reload_outcome(self, outcome: ReloadOutcome) -> None:
        self._reloads.deliver(outcome.request_id, outcome.error)

    async def update(self, path: str, template: JsonObject) -> None:
        """Apply a changed template. If the reload refuses it, the earlier file returns, so the node can still start."""
        with Boundary(self._log, "the hub's template"):
            async with self._lock:
                self.refused, is_applied = None, False
                try:
                    is_applied = await self._replace(path, format_template_file(template).encode(errors="replace"))
                except OSError as error:
                    self._log.error(f"Cannot keep the hub's template in {path}: {error.strerror}")
                self.refused = None if is_applied else template

    async def _replace(self, path: str, new: bytes) -> bool:
        if (old := await trio.to_thread.run_sync(Path(path).read_bytes)) == new:
            return True
        error = "the node is stopping"
        try:
            await trio.to_thread.run_sync(write_atomically, path, new)
            with self._reloads.expect(RELOAD_ID) as outcomes:
                self._request_reload(RELOAD_ID)
                error = await outcomes.next()
        finally:
            if error:
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(write_atomically, path, old)
        if error:
            self._log.error(f"Keeping the earlier template, because the reload with the hub's new one failed: {error}")
        else:
            self._log.info("Applied the hub's new template")
        return not error
