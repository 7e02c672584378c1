"""Counts the dead letters that a filter selects. No index has their origins, so it reads them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from msgspec import Struct

from natsfleet.monitor.console.login.bystanders import LOOKUP_S, Failure
from natsfleet.monitor.console.login.messages import LANES, gather
from natsfleet.monitor.console.login.requests import Request, check_name
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import Letter, Selection, get_message, parse_letter
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.wire.jetstream_values import is_valid_name
from natsfleet.shared.wire.plurals import counted

FAILURES_MAX: Final = 100
"""Beyond this many, a failure has the selection's subject in place of its own."""


class LetterCount:
    """What a selection holds. Unless it `is_complete`, the time was up and there may be more."""

    def __init__(self, api: JetStream, stream: StreamInfo, selection: Selection) -> None:
        self._api = api
        self._stream = stream
        self._selection = selection
        self.count = 0
        self.failures = set[Failure]()
        self.is_complete = False

    async def read(self) -> None:
        state = self._stream.state
        sequences = range(
            max(state.first_seq, self._selection.first_seq), (self._selection.last_seq or state.last_seq) + 1
        )
        width = len(sequences) // LANES + 1
        with suppress(TimeoutError):
            async with asyncio.timeout(LOOKUP_S):
                await gather(self._read_range(sequences[at : at + width]) for at in range(0, len(sequences), width))
                self.is_complete = True

    def describe(self, noun: str) -> str:
        amount = counted(self.count, noun)
        return amount if self.is_complete else f"at least {amount}"

    async def _read_range(self, sequences: range) -> None:
        seq = sequences.start
        while seq in sequences:
            message = await get_message(self._api, self._stream.name, seq=seq, next_by_subj=self._selection.subject)
            if message is None or message.seq not in sequences:
                return
            letter = parse_letter(message)
            if letter is not None and self._selection.includes(letter):
                self._add(letter)
            seq = message.seq + 1

    def _add(self, letter: Letter) -> None:
        self.count += 1
        if not (letter.origin and is_valid_name(letter.origin)):  # A client can write any header.
            return
        failure = Failure(letter.origin, letter.consumer, letter.message.subject)
        if failure not in self.failures and len(self.failures) >= FAILURES_MAX:
            failure = failure._replace(subject=self._selection.subject)
        self.failures.add(failure)


def select_letters(
    *, subject: str = ">", origin: str = "", consumer: str = "", first_seq: int = 1, last_seq: int | None = None
) -> Selection:
    """An empty `origin` or `consumer` stands for all."""
    return Selection(
        subject=subject,
        origin=origin or None,
        consumer=consumer or None,
        reason=None,
        first_seq=first_seq,
        last_seq=last_seq,
        limit=None,
    )


class Counted(Struct, frozen=True):
    text: str


class CountLetters(Request, frozen=True, tag="count_letters"):
    """Counts the letters that `stream` holds of one consumer."""

    stream: str
    origin: str
    consumer: str

    async def run(self, api: JetStream) -> Counted:
        info = await api.find_stream(check_name(self.stream))
        if info is None:
            return Counted(f"There is no stream {self.stream}, so its dead letters wait in {self.origin}.")
        letters = LetterCount(api, info, select_letters(origin=self.origin, consumer=self.consumer))
        await letters.read()
        return Counted(f"{self.stream} holds {letters.describe('dead letter')} of this consumer.")
