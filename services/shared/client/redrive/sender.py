"""Publishes a dead letter to its origin stream."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

import msgspec

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream, retry
from natsfleet.shared.client.redrive.letters import Header, Letter, get_message
from natsfleet.shared.client.redrive.relay import HOPS_MAX, Relay
from natsfleet.shared.net.jetstream import ConsumerInfo, StreamInfo
from natsfleet.shared.subjects.tokens import matches
from natsfleet.shared.subjects.transform import find_reference
from natsfleet.shared.wire.buckets import classify_config
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo, is_valid_name
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

_PARTITION: Final = re.compile(r"\{\{\s*[pP]artition\s*\(.*\}\}")
_HEADERS_BYTES_MAX: Final = 65_535


def list_publish_subjects(stored: str, *, source: str, destination: str) -> list[str]:
    """Return the subjects that the transform from `source` to `destination` leaves as, or turns into, `stored`."""
    untouched = [] if matches(source, stored) else [stored]
    tokens, wildcards, rest = stored.split("."), dict[int, str](), list[str]()
    for part in destination.split("."):
        if not tokens:
            return untouched
        if part == ">":
            rest, tokens = tokens, []
        elif (number := find_reference(part)) is not None:
            if wildcards.setdefault(number, token := tokens.pop(0)) != token:
                return untouched
        elif tokens.pop(0) != part and not _PARTITION.fullmatch(part):
            return untouched
    parts = source.split(".")
    if tokens or sorted(wildcards) != list(range(1, parts.count("*") + 1)):
        return untouched  # the transform drops a token, which is then unknown
    values = (wildcards[number] for number in sorted(wildcards))
    return [
        *untouched,
        ".".join(next(values) if each == "*" else ".".join(rest) if each == ">" else each for each in parts),
    ]


class RejectedError(Exception):
    """One letter cannot be sent back. It stays in the dead letter stream."""


class _PubAck(msgspec.Struct, frozen=True):
    stream: str
    seq: int
    error: ErrorInfo | None = None


class Publish(msgspec.Struct, frozen=True, kw_only=True):
    """A message for `stream`, which must store it under `stored_subject` if that is known.

    Unless it `is_deduplicated`, sending it twice stores it twice.
    """

    stream: str
    subject: str
    stored_subject: str | None
    headers: bytes
    payload: bytes
    is_deduplicated: bool


class Sender:
    """Sends the letters of the dead letter stream `source`, under `to_subject` if that is given."""

    def __init__(self, api: JetStream, *, source: str, to_subject: str | None, report: Callable[[str], None]) -> None:
        self._report = report
        self._api = api
        self._source = source
        self._to_subject = to_subject
        self._origins: dict[str, StreamInfo | None] = {}
        self._own_info: StreamInfo | None = None
        self._unreadable: set[str] = set()

    async def prepare(self, letter: Letter) -> Publish | Relay | None:
        """Build the message, or return None if an interrupted run has stored it.

        Raise RejectedError unless the origin would keep it, for the consumer that failed and without replacing a value.
        """
        if not letter.has_content:
            raise RejectedError("its content was removed before it was stored")
        message, origin = letter.message, await self._origin(letter.origin)
        if await self._needs_relay(letter, origin):
            await self._check_consumers(letter, origin, message.subject)
            return Relay(self._api, letter, source=self._source)
        subject, stored_subject = self._choose_subject(letter, origin), self._to_subject or message.subject
        is_known = self._to_subject is None or not origin.config.get("subject_transform")
        await self._check_consumers(letter, origin, stored_subject if is_known else None)
        identity = Header(f"Nats-Msg-Id: redrive {self._source} {message.seq} {message.time.isoformat()}")
        required = []
        if _is_bucket(origin) or origin.config["max_msgs_per_subject"] == 1:
            last = await get_message(self._api, origin.name, last_by_subj=stored_subject)
            if last is not None and identity in last.headers:
                return None
            if last is None and _is_bucket(origin) and self._to_subject is None:
                raise RejectedError("its key has been removed since")
            if last is not None and last.seq > letter.origin_seq:
                raise RejectedError(f"it would replace the newer value at sequence {last.seq}")
            required = [Header(f"Nats-Expected-Last-Subject-Sequence: {last.seq if last else 0}")]
        bytes_max = min(size for size in (self._api.client.info.max_payload, origin.config["max_msg_size"]) if size > 0)
        room = min(bytes_max - len(message.data), _HEADERS_BYTES_MAX)
        guards = [identity, Header(f"Nats-Expected-Stream: {origin.name}")]
        for added in (letter.renamed + guards, guards, []):
            if len(headers := _encode(letter.headers + added + required)) <= room:
                return Publish(
                    stream=origin.name,
                    subject=subject,
                    stored_subject=stored_subject if is_known else None,
                    headers=headers,
                    payload=message.data,
                    is_deduplicated=bool(added),
                )
        raise RejectedError(f"it exceeds the size limit of {bytes_max} bytes")

    async def _needs_relay(self, letter: Letter, origin: StreamInfo) -> bool:
        """Return whether the origin has sourced the message. A relay makes no check for a newer value of a key."""
        config, subject = origin.config, letter.message.subject
        has_keys = _is_bucket(origin) or config["max_msgs_per_subject"] == 1
        if self._to_subject is not None or not config.get("sources") or has_keys or _listens(origin, subject):
            return False
        if self._own_info is None:
            self._own_info = await self._api.stream(self._source)
        if _listens(self._own_info, subject):
            return False  # A client may have published it, with the headers of a letter.
        if self._own_info.config["retention"] == "workqueue":
            raise RejectedError(f"{origin.name} has sourced it, and {self._source} is a work queue; see --to-subject")
        if letter.hops > HOPS_MAX:
            raise RejectedError("it has failed too often to become a dead letter again; see --to-subject")
        return True

    async def _origin(self, name: str) -> StreamInfo:
        if name not in self._origins and name and is_valid_name(name):
            self._origins[name] = await self._api.find_stream(name)
        if (origin := self._origins.get(name)) is None:
            raise RejectedError("its origin stream does not exist")
        if origin.config.get("no_ack"):
            raise RejectedError(f"{origin.name} does not acknowledge publishes")
        return origin

    def _choose_subject(self, letter: Letter, origin: StreamInfo) -> str:
        wanted = self._to_subject or letter.message.subject
        if self._to_subject is None and "\ufffd" in wanted:
            raise RejectedError("its subject may not be UTF-8, and then cannot be read exactly; see --to-subject")
        candidates, problem = [wanted], f"{origin.name} does not listen on {wanted!r}"
        if self._to_subject is None and (transform := origin.config.get("subject_transform")):
            candidates = list_publish_subjects(
                wanted, source=transform.get("src") or ">", destination=transform["dest"]
            )
            problem = f"no subject is known that the transform of {origin.name} turns into {wanted!r}"
        for subject in candidates:
            if _listens(origin, subject):
                return subject
        raise RejectedError(f"{problem}; see --to-subject")

    async def _check_consumers(self, letter: Letter, origin: StreamInfo, subject: str | None) -> None:
        if origin.config["retention"] == "interest" and not any(
            _is_certain_to_receive(consumer, subject) for consumer in await self._api.consumers(origin.name)
        ):
            raise RejectedError(f"{origin.name} has interest retention and no consumer that is certain to receive it")
        if self._to_subject is None and is_valid_name(letter.consumer):
            try:
                consumer = await self._api.read(ConsumerInfo, f"CONSUMER.INFO.{origin.name}.{letter.consumer}")
            except ApiError:
                return  # another consumer may have replaced it, or this user may not see it
            if not _is_certain_to_receive(consumer, subject):
                raise RejectedError(f"the filter of {letter.consumer} no longer matches it; see --to-subject")

    async def send(self, publish: Publish | Relay) -> None:
        """Return once the origin has stored the message. Raise RejectedError, or CommandError if it does not respond."""
        if isinstance(publish, Relay):
            return await publish.send()
        seq = await retry(lambda: self._send_once(publish))
        try:
            stored = await get_message(self._api, publish.stream, seq=seq)
        except ApiError as error:
            if publish.stream not in self._unreadable:
                self._unreadable.add(publish.stream)
                self._report(
                    f"warning: only the acks of {publish.stream} confirm what it stores, because of this: {error}"
                )
            return
        if stored is None:
            return  # a consumer or a limit has removed it already
        if stored.data != publish.payload or publish.stored_subject not in (None, stored.subject):
            raise RejectedError(f"{publish.stream} has a different message at sequence {seq}, under {stored.subject!r}")

    async def _send_once(self, publish: Publish) -> int:
        text = f"{publish.stream} did not acknowledge a message on {publish.subject!r}"
        try:
            reply = await self._api.client.request(publish.subject, publish.payload, headers=publish.headers)
            ack = decode_json(reply.payload, _PubAck)
        except RequestError as error:
            if not error.is_transient:
                raise RejectedError(str(error)) from None
            may_retry = publish.is_deduplicated or not error.may_have_arrived
            text = f"{text}: {error}"
            raise (ApiError(text, ErrorCode.UNAVAILABLE) if may_retry else CommandError(text)) from None
        except InvalidJsonError as error:  # another subscriber of that subject has answered first
            text = f"{text}: {error}"
            raise (ApiError(text, ErrorCode.UNAVAILABLE) if publish.is_deduplicated else CommandError(text)) from None
        if ack.error is not None:
            text = f"{publish.stream} rejected it: {ack.error.description}"
            raise (
                ApiError(text, ack.error.err_code)
                if ack.error.err_code == ErrorCode.UNAVAILABLE
                else RejectedError(text)
            )
        if ack.stream != publish.stream:
            raise RejectedError(f"it was stored in {ack.stream} instead")
        return ack.seq


def _is_bucket(stream: StreamInfo) -> bool:
    return classify_config(stream.config) != "stream"


def _listens(stream: StreamInfo, subject: str) -> bool:
    return any(matches(pattern, subject) for pattern in stream.config.get("subjects") or ())


def _is_certain_to_receive(consumer: ConsumerInfo, subject: str | None) -> bool:
    """If the stored subject is unknown, only an unfiltered consumer is certain to match."""
    filters = consumer.filters
    return ">" in filters or (subject is not None and any(matches(item, subject) for item in filters))


def _encode(headers: list[Header]) -> bytes:
    lines = "".join(f"{header.line}\r\n" for header in headers)
    return f"NATS/1.0\r\n{lines}\r\n".encode(errors="surrogateescape") if headers else b""
