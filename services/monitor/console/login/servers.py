"""The changes that need a user of the system account."""

from __future__ import annotations

from typing import Final

import msgspec

from natsfleet.monitor.console.login.requests import Change, Count, Outcome, Response, check_name
from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream

MAINTENANCE_TIMEOUT_S: Final = 120.0
_NO_SUCH_CONNECTION: Final = "no such client or leafnode id"


class _NobodyAnswersError(CommandError):
    """A request of a system user has reached no server."""


async def _is_system_user(api: JetStream) -> bool:
    """Only the system account has the endpoints of the user's own server."""
    try:
        await api.client.request(f"$SYS.REQ.SERVER.{api.client.info.server_id}.IDZ", b"")
    except RequestError:
        return False
    return True


async def ask_server(api: JetStream, subject: str, body: object = None, *, timeout_s: float = 0) -> bytes:
    """Send a request in the system account, and return the payload of the reply."""
    try:
        reply = await api.client.request(subject, msgspec.json.encode(body or {}), timeout_s=timeout_s)
    except RequestError as error:
        if error.is_transient and error.may_have_arrived:
            raise
        if error.is_transient and await _is_system_user(api):
            raise _NobodyAnswersError(
                f"nobody answers {subject}; the server has stopped or restarted since it was shown, or is cut off"
            ) from None
        raise CommandError(
            f"the server did not take {subject} ({error}); it needs a user of the system account"
        ) from None
    return reply.payload


async def _send(api: JetStream, subject: str, body: object = None, *, timeout_s: float = 0) -> Response:
    reply = await ask_server(api, subject, body, timeout_s=timeout_s)
    return api.decode(api.check(reply, subject), Response)


class MoveMetaLeader(Change, frozen=True, tag="move_meta_leader"):
    def describe(self) -> str:
        return "move the meta leader"

    async def run(self, api: JetStream) -> Outcome:
        await _send(api, f"{api.prefix}META.LEADER.STEPDOWN")
        return Outcome("The meta leader has stepped down.")


class Close(Change, frozen=True, tag="close"):
    server: str
    server_id: str
    cid: Count

    def describe(self) -> str:
        return f"close connection {self.cid} on {self.server} ({self.server_id})"

    async def run(self, api: JetStream) -> Outcome:
        try:
            await _send(api, f"$SYS.REQ.SERVER.{check_name(self.server_id)}.KICK", {"cid": self.cid})
        except _NobodyAnswersError:
            raise CommandError(
                f"this connection is gone, because {self.server} has stopped or restarted, unless it is only cut off; "
                "nothing was closed"
            ) from None
        except CommandError as error:
            if _NO_SUCH_CONNECTION in str(error):
                raise CommandError("this connection is gone; nothing was closed") from None
            raise
        return Outcome("The connection is closed.")


class Drain(Change, frozen=True, tag="drain"):
    server: str
    server_id: str

    def describe(self) -> str:
        return f"{self.__struct_config__.tag} {self.server} ({self.server_id})"

    async def run(self, api: JetStream) -> Outcome:
        subject, body = (
            f"$SYS.REQ.SERVER.{check_name(self.server_id)}.MAINTENANCE",
            {"action": self.__struct_config__.tag},
        )
        return Outcome(f"{self.server} {(await _send(api, subject, body, timeout_s=MAINTENANCE_TIMEOUT_S)).data}.")


class Balance(Drain, frozen=True, tag="balance"):
    """Like a drain, but moves only the leaders beyond the node's share."""
