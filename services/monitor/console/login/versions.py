"""Tells a browser cheaply whether the list of messages, keys or objects that it shows is still current."""

from __future__ import annotations

from natsfleet.monitor.console.login.requests import Request, check_name
from natsfleet.shared.client.jetstream import JetStream


class ReadVersion(Request, frozen=True, tag="read_version"):
    """Returns a text that changes whenever the stream gains or loses a message."""

    stream: str

    async def run(self, api: JetStream) -> str:
        info = await api.stream(check_name(self.stream))
        return f"{info.created} {info.state.last_seq} {info.state.messages}"
