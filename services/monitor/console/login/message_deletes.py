"""Deletes one message or dead letter."""

from __future__ import annotations

from natsfleet.monitor.console.login.messages import require_message
from natsfleet.monitor.console.login.payloads import printable
from natsfleet.monitor.console.login.requests import Change, Count, Impact, Outcome, check_name, user_of
from natsfleet.monitor.console.login.streams import check_same_stream
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import parse_letter
from natsfleet.shared.operations.messages import delete_message
from natsfleet.shared.problems.formatting import format_bytes


class DeleteMessage(Change, frozen=True, tag="delete_message"):
    """Also overwrites the stored bytes. If `created` is set, the stream must be from that time."""

    stream: str
    seq: Count
    created: str = ""

    def describe(self) -> str:
        return f"delete message {self.seq} of {self.stream}"

    async def assess(self, api: JetStream) -> Impact:
        info = await api.stream(check_name(self.stream))
        stored = await require_message(api, self.stream, self.seq)
        letter = parse_letter(stored)
        what = f"{'dead letter' if letter else 'message'} {self.seq} on {stored.subject}"
        text = f"This removes {what}, which has {format_bytes(len(stored.data))}, for good."
        if letter is not None:
            text += f" It can then no longer be sent back to {letter.origin} for {letter.consumer}."
        return Impact(printable(text), str(self.seq), {"created": info.created})

    async def run(self, api: JetStream) -> Outcome:
        await check_same_stream(api, self.stream, self.created)
        await delete_message(user_of(api), self.stream, self.seq, erases=True)
        return Outcome(f"Message {self.seq} is deleted.")
