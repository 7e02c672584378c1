"""Sends dead letters back to their origins."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from natsfleet.monitor.console.login.bystanders import find_other_readers, join_names
from natsfleet.monitor.console.login.letter_counts import FAILURES_MAX, LetterCount, select_letters
from natsfleet.monitor.console.login.payloads import printable
from natsfleet.monitor.console.login.requests import Change, Count, Impact, Outcome, check_name, explain
from natsfleet.monitor.console.settings import check_one_filter
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.client.redrive.letters import Selection, get_message
from natsfleet.shared.client.redrive.run import Redrive, Result
from natsfleet.shared.client.redrive.sender import Sender
from natsfleet.shared.wire.plurals import counted

STEP_SEQUENCES: Final = 200
"""One request covers this many, so that it ends before a proxy's timeout."""


async def _redrive(api: JetStream, stream: str, selection: Selection, sent_before: int = 0) -> Result:
    info = await api.stream(check_name(stream))
    await _check_may_delete(api, stream)
    sender = Sender(api, source=stream, to_subject=None, report=lambda _: None)
    redrive = Redrive(api, sender, stream=info, selection=selection, report=lambda _: None)
    if (result := await redrive.run(dry_run=False, keep=False)).error is not None:
        sent = sent_before + len(result.sent)
        raise CommandError(
            f"after {counted(sent, 'message was', 'messages were')} sent back: {explain(result.error, is_change=True)}"
        )
    return result


async def _check_may_delete(api: JetStream, stream: str) -> None:
    """A letter that is sent but not deleted would be sent again. No message has the sequence 0."""
    try:
        await api.call(f"STREAM.MSG.DELETE.{stream}", {"seq": 0})
    except ApiError as error:
        if error.rejection is None:
            raise


async def _describe_other_readers(api: JetStream, letters: LetterCount) -> str:
    """Return sentences about the consumers that get the messages although they have not given them up."""
    readers = await find_other_readers(api, letters.failures)
    text = ""
    if readers.names:
        verb = "may" if len(letters.failures) > FAILURES_MAX else "will"
        what = "it" if letters.count == 1 else "some or all of them"
        text += f" {join_names(readers.names)} {verb} get {what} too."
    if not (readers.is_complete and letters.is_complete):
        text += " Not all of the other consumers could be checked. Each whose filter matches gets a new message."
    return text


def _list_origins(letters: LetterCount) -> str:
    origins = {failure.origin for failure in letters.failures}
    return join_names(origins) if origins else "their origins"


class RedriveLetter(Change, frozen=True, tag="redrive"):
    stream: str
    seq: Annotated[int, Meta(ge=1, le=1 << 62)]

    def describe(self) -> str:
        return f"redrive dead letter {self.seq} of {self.stream}"

    async def assess(self, api: JetStream) -> Impact:
        info = await api.stream(check_name(self.stream))
        letters = LetterCount(api, info, select_letters(first_seq=self.seq, last_seq=self.seq))
        await letters.read()
        if not letters.failures:
            raise CommandError(f"{self.stream} has no dead letter {self.seq}")
        [failure] = letters.failures
        text = f"This sends the message on {failure.subject} back to {failure.origin}, for {failure.consumer}."
        return Impact(printable(text + await _describe_other_readers(api, letters)), "")

    async def run(self, api: JetStream) -> Outcome:
        one = select_letters(first_seq=self.seq, last_seq=self.seq)
        if not (result := await _redrive(api, self.stream, one)).sent:
            raise CommandError("; ".join(map(str, result.skipped)) or f"{self.stream} has no dead letter {self.seq}")
        return Outcome("The message is back in its origin stream.")


class RedriveLetters(Change, frozen=True, tag="redrive_all"):
    """Redrives the matching letters up to `last_seq`, step by step. `sent` and `skipped` count the earlier steps."""

    stream: str
    subject: str = ""
    origin: str = ""
    consumer: str = ""
    first_seq: Count = 1
    last_seq: Count = 0
    sent: Count = 0
    skipped: Count = 0

    def describe(self) -> str:
        return f"redrive the dead letters of {self.stream} on {self.subject or '>'!r} from sequence {self.first_seq}"

    async def assess(self, api: JetStream) -> Impact:
        info = await api.stream(check_name(self.stream))
        letters = LetterCount(api, info, self._select(1, info.state.last_seq))
        await letters.read()
        if letters.is_complete and not letters.count:
            raise CommandError(f"{self.stream} has no such dead letter")
        text = f"This sends {letters.describe('message')}"
        if self.subject:
            text += f" on {self.subject}"
        if self.consumer:
            text += f" that {self.consumer} has given up"
        text += f" back to {_list_origins(letters)}.{await _describe_other_readers(api, letters)}"
        return Impact(printable(text), self.stream, {"last_seq": info.state.last_seq})

    def _select(self, first_seq: int, last_seq: int) -> Selection:
        return select_letters(
            subject=check_one_filter(self.subject),
            origin=self.origin,
            consumer=self.consumer,
            first_seq=first_seq,
            last_seq=last_seq,
        )

    async def run(self, api: JetStream) -> Outcome:
        subject, sent, skipped = check_one_filter(self.subject), self.sent, self.skipped
        end = self.last_seq or (await api.stream(check_name(self.stream))).state.last_seq
        first = await get_message(api, check_name(self.stream), seq=self.first_seq, next_by_subj=subject)
        last, why = min(first.seq + STEP_SEQUENCES - 1, end) if first else end, ""
        if first is not None and first.seq <= end:
            result = await _redrive(api, self.stream, self._select(first.seq, last), sent)
            sent, skipped = sent + len(result.sent), skipped + len(result.skipped)
            why = str(result.skipped[0]) if result.skipped else ""
        text = counted(sent, "message is back in its origin stream.", "messages are back in their origin streams.")
        text += (
            f" {skipped:,} could not be sent and {'stays' if skipped == 1 else 'stay'}. {why}".rstrip()
            if skipped
            else ""
        )
        if last < end:
            return Outcome(text, {"first_seq": last + 1, "last_seq": end, "sent": sent, "skipped": skipped})
        if skipped:
            raise CommandError(text)
        return Outcome(text)
