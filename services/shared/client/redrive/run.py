"""One pass over a dead letter stream. A letter is deleted only after its origin has stored it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.client.redrive.letters import Letter, Selection, StoredMessage, get_message, parse_letter
from natsfleet.shared.client.redrive.relay import Relay
from natsfleet.shared.client.redrive.sender import RejectedError, Sender
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.wire.plurals import counted


class Skipped(NamedTuple):
    """A letter that stays in the dead letter stream. `letter` describes it."""

    seq: int
    letter: str
    reason: str

    def __str__(self) -> str:
        return f"skipped {self.letter}: {self.reason}"


class Result(NamedTuple):
    """`sent` has the sequences of the letters that were sent. `error` is set if it has ended the pass early."""

    sent: list[int]
    skipped: list[Skipped]
    error: CommandError | None = None


class Redrive:
    """Sends back the selected letters that `stream` held at the start, so a message that fails again is not resent."""

    def __init__(
        self, api: JetStream, sender: Sender, *, stream: StreamInfo, selection: Selection, report: Callable[[str], None]
    ) -> None:
        self._report = report
        self._api = api
        self._sender = sender
        self._stream = stream
        self._selection = selection

    async def run(self, *, dry_run: bool, keep: bool) -> Result:
        """Return what the pass has done, also if it fails."""
        result = Result([], [])
        try:
            await self._send_all(result, dry_run=dry_run, keep=keep)
        except CommandError as error:
            return result._replace(error=error)
        return result

    async def _send_all(self, result: Result, *, dry_run: bool, keep: bool) -> None:
        name = self._stream.name
        if self._stream.config.get("deny_delete") and not keep:
            raise CommandError(f"{name} does not allow deletes, so every run would resend its letters; see --keep")
        verb = "would send" if dry_run else "sent"
        async for letter in self._letters():
            try:
                publish = await self._sender.prepare(letter)
                if publish is not None and not dry_run:
                    await self._sender.send(publish)
            except RejectedError as error:
                result.skipped.append(skipped := Skipped(letter.message.seq, str(letter), str(error)))
                self._report(str(skipped))
                continue
            result.sent.append(letter.message.seq)
            self._report(f"{verb} {letter}")
            if not dry_run and not keep:
                await self._delete(letter.message.seq)
            if isinstance(publish, Relay) and not dry_run:
                await publish.finish()
            if len(result.sent) == self._selection.limit:
                break
        self._report(f"{verb} {counted(len(result.sent), 'message')}")

    async def _letters(self) -> AsyncIterator[Letter]:
        selection, end = self._selection, self._stream.state.last_seq
        seq, last_seq = selection.first_seq, min(selection.last_seq or end, end)
        while (message := await self._get(seq, next_by_subj=selection.subject)) and message.seq <= last_seq:
            seq = message.seq + 1
            if (letter := parse_letter(message)) is None:
                self._report(f"ignored {message.seq}: not a dead letter")
            elif selection.includes(letter):
                yield letter

    async def _get(self, seq: int, *, next_by_subj: str = "") -> StoredMessage | None:
        return await get_message(self._api, self._stream.name, seq=seq, next_by_subj=next_by_subj)

    async def _delete(self, seq: int) -> None:
        try:
            await self._api.call(f"STREAM.MSG.DELETE.{self._stream.name}", {"seq": seq, "no_erase": True})
        except ApiError:
            if await self._get(seq) is not None:  # otherwise a retry or another run has deleted it
                raise
