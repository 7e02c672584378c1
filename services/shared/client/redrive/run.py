"""One pass over a dead letter stream. A letter is deleted only after its origin has stored it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import TypedDict

from services.shared.client.errors import CommandError
from services.shared.client.jetstream import ApiError, JetStream, StreamInfo
from services.shared.client.redrive.letters import Letter, Selection, StoredMessage, get_message, parse_letter
from services.shared.client.redrive.sender import RejectedError, Sender


class Outcome(TypedDict):
    """The output of `--json`: the sequences of the letters that were sent, and why each of the others was not."""

    sent: list[int]
    skipped: dict[int, str]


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

    async def run(self, *, dry_run: bool, keep: bool) -> Outcome:
        """Raise CommandError at the end if a letter could not be sent."""
        name = self._stream.name
        if self._stream.config.get("deny_delete") and not keep:
            raise CommandError(f"{name} does not allow deletes, so every run would resend its letters; see --keep")
        verb, outcome = "would send" if dry_run else "sent", Outcome(sent=[], skipped={})
        async for letter in self._letters():
            try:
                publish = await self._sender.prepare(letter)
                if publish is not None and not dry_run:
                    await self._sender.send(publish)
            except RejectedError as error:
                self._report(f"skipped {letter}: {error}")
                outcome["skipped"][letter.message.seq] = str(error)
                continue
            self._report(f"{verb} {letter}")
            if not dry_run and not keep:
                await self._delete(letter.message.seq)
            outcome["sent"].append(letter.message.seq)
            if len(outcome["sent"]) == self._selection.limit:
                break
        self._report(f"{verb} {len(outcome['sent'])} message(s)")
        if skipped := len(outcome["skipped"]):
            raise CommandError(f"{skipped} message(s) cannot be sent and stay in {name}", result=outcome)
        return outcome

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
