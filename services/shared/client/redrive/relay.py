"""Sends a dead letter back to a stream that has sourced it, and so does not listen on its subject.

A temporary consumer gives the letter up, with the origin as its target. The server then moves it as it moves any dead
letter: exactly once, under its subject and with its stamp, which a client could not publish.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import anyio
import msgspec

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import RETRY_FOR_S, JetStream
from natsfleet.shared.client.redrive.letters import Letter
from natsfleet.shared.config.units import HOUR, SECOND
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.jetstream_values import CAUSES_KEY, TARGET_KEY, SequencePair

HOPS_MAX: Final = 6
"""The server moves a message eight times. The way back is one move, and another failure needs a further one."""
POLL_S: Final = 0.02
RESUMABLE_NS: Final = 7 * 24 * HOUR
"""For this long, the consumer tells a repeated run that the letter has been sent."""


class _Backlog(msgspec.Struct, frozen=True):
    pending: int
    error: str = ""


class _Progress(msgspec.Struct, frozen=True):
    ack_floor: SequencePair
    delivered: SequencePair
    dead_letters: list[_Backlog] = []


class Relay:
    """The way back of one letter in the dead letter stream `source`. Methods raise CommandError."""

    def __init__(self, api: JetStream, letter: Letter, *, source: str) -> None:
        self._api = api
        self._source = source
        self._origin = letter.origin
        self._seq = letter.message.seq
        self._consumer = f"natsfleet-redrive-{self._seq}-{short_hash(letter.message.time.isoformat())}"

    async def send(self) -> None:
        """Return once the origin has stored the letter."""
        await self._create_consumer()
        cause = "the server has not delivered it"
        with anyio.move_on_after(RETRY_FOR_S):
            while True:
                progress = await self._api.read(_Progress, f"CONSUMER.INFO.{self._source}.{self._consumer}")
                if not progress.delivered.consumer_seq or progress.ack_floor.stream_seq < self._seq:
                    with suppress(RequestError):
                        await self._give_up()
                elif not (waiting := [each for each in progress.dead_letters if each.pending]):
                    return
                else:
                    cause = waiting[0].error or "the server is still sending it"
                    await anyio.sleep(POLL_S)
        raise CommandError(f"{self._origin} has not stored letter {self._seq}: {cause}; repeat the command to finish")

    async def finish(self) -> None:
        """Forget that the letter has been sent. Call this once it is deleted."""
        await self._api.delete_consumer(self._source, self._consumer)

    async def _create_consumer(self) -> None:
        config = {
            "durable_name": self._consumer,
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": self._seq,
            "ack_policy": "explicit",
            "ack_wait": 2 * SECOND,
            "max_ack_pending": 1,
            "headers_only": True,
            "inactive_threshold": RESUMABLE_NS,
            "metadata": {TARGET_KEY: self._origin, CAUSES_KEY: "terminated"},
        }
        body = {"stream_name": self._source, "config": config}
        await self._api.call(f"CONSUMER.CREATE.{self._source}.{self._consumer}", body)

    async def _give_up(self) -> None:
        client = self._api.client
        pull = f"{self._api.prefix}CONSUMER.MSG.NEXT.{self._source}.{self._consumer}"
        with client.inbox(timeout_s=0) as inbox:
            client.publish(pull, msgspec.json.encode({"batch": 1, "expires": SECOND}), reply=inbox.subject)
            delivery = await inbox.next()
        if not delivery.reply:
            return await anyio.sleep(POLL_S)
        if _parse_stream_seq(delivery.reply) != self._seq:
            await self.finish()
            raise CommandError(f"letter {self._seq} has been removed meanwhile; is another redrive running?")
        await client.request(delivery.reply, b"+TERM redriven")
        return None


def _parse_stream_seq(ack_subject: str) -> int:
    """The long form of the subject has a domain and an account before the stream."""
    tokens = ack_subject[ack_subject.index("$JS.ACK.") :].split(".")
    return int(tokens[5] if len(tokens) == 9 else tokens[7])
