"""The request for an edge site's log, which needs a user of the system account."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from natsfleet.monitor.console.login.payloads import Message
from natsfleet.monitor.console.login.requests import Change, Outcome, check_name
from natsfleet.monitor.console.login.servers import ask_server
from natsfleet.monitor.console.login.subjects import Replied
from natsfleet.monitor.console.settings import parse_field
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.system.site_settings import ENDPOINT, ReadSiteLog, SettingsResponse
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.site_settings import LOG_LINES_MAX
from natsfleet.shared.wire.typed_values import parse_count

TIMEOUT_S: Final = 30.0


class ShowSiteLog(Change, frozen=True, tag="site_log"):
    """It changes nothing, but is logged like a change, because a log can name users and addresses."""

    server_id: str
    site: str
    lines: int | str

    def describe(self) -> str:
        return f"read the log of edge site {self.site}"

    async def run(self, api: JetStream) -> Outcome:
        count = parse_field(parse_count, str(self.lines))
        if not 1 <= count <= LOG_LINES_MAX:
            raise CommandError(f"a site sends 1 to {LOG_LINES_MAX:,} lines")
        subject = f"$SYS.REQ.SERVER.{check_name(self.server_id)}.{ENDPOINT}"
        reply = await ask_server(api, subject, ReadSiteLog(self.site, count), timeout_s=TIMEOUT_S)
        response = api.decode(reply, SettingsResponse)
        if response.error:
            raise CommandError(response.error)
        lines = response.list_log_lines()
        text, now = "\n".join(lines), datetime.now(UTC).isoformat()
        log = Message(seq=0, time=now, subject=self.site, headers=[], size=len(text.encode()), payload=text)
        return Replied(f"The site has sent {counted(len(lines), 'line')}, with times in UTC.", reply=log)
