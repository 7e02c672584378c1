"""Publishes a dead letter to its origin stream."""

from __future__ import annotations

from typing import Final

import msgspec
import nats.errors

from services.jetstream_node.schema.config import is_valid_name
from services.shared.subjects.tokens import matches
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.untrusted_json import InvalidJsonError, decode_json
from services.tools.command import CommandError
from services.tools.migrate.api import REQUEST_TIMEOUT_S, ApiError, JetStream, StreamInfo, retry
from services.tools.redrive.letters import Header, Letter

_HEADERS_BYTES_MAX: Final = 65_535


class RejectedError(Exception):
    """One letter cannot be sent back. It stays in the dead letter stream."""


class _Error(msgspec.Struct, frozen=True):
    description: str = ""
    err_code: int = 0


class _PubAck(msgspec.Struct, frozen=True):
    stream: str
    seq: int
    error: _Error | None = None


class _HeaderLines(dict[str, str]):
    """Lets nats-py, which takes a dict and calls `items`, send a header more than once."""

    def __init__(self, lines: list[Header]) -> None:
        super().__init__(lines)
        self._lines = lines

    def items(self) -> list[Header]:  # type: ignore[override]
        return self._lines


class Publish(msgspec.Struct, frozen=True, kw_only=True):
    """A message for `stream`. Unless it `is_deduplicated`, sending it twice stores it twice."""

    stream: str
    subject: str
    headers: list[Header]
    payload: bytes
    is_deduplicated: bool


class Sender:
    """Sends the letters of the dead letter stream `source`, under `to_subject` if that is given."""

    def __init__(self, api: JetStream, *, source: str, to_subject: str | None) -> None:
        self._api = api
        self._source = source
        self._to_subject = to_subject
        self._origins: dict[str, StreamInfo | None] = {}

    async def prepare(self, letter: Letter) -> Publish:
        """Build the message. Raise RejectedError unless the origin would keep it."""
        if not letter.has_content:
            raise RejectedError("its content was removed before it was stored")
        message, origin = letter.message, await self._origin(letter.origin)
        subject = self._to_subject or message.subject
        await self._check_origin(origin, subject)
        bytes_max = min(size for size in (self._api.client.max_payload, origin.config["max_msg_size"]) if size > 0)
        room = min(bytes_max - len(message.data), _HEADERS_BYTES_MAX)
        guards = [
            Header("Nats-Msg-Id", f"redrive {self._source} {message.seq} {message.time.isoformat()}"),
            Header("Nats-Expected-Stream", origin.name),
        ]
        for added in (letter.renamed + guards, guards, []):
            if _encoded_size(headers := letter.headers + added) <= room:
                return Publish(
                    stream=origin.name,
                    subject=subject,
                    headers=headers,
                    payload=message.data,
                    is_deduplicated=bool(added),
                )
        raise RejectedError(f"it exceeds the size limit of {bytes_max} bytes")

    async def _origin(self, name: str) -> StreamInfo:
        if name not in self._origins and name and is_valid_name(name):
            self._origins[name] = await self._api.find(
                StreamInfo, f"STREAM.INFO.{name}", missing=ErrorCode.STREAM_NOT_FOUND
            )
        if (origin := self._origins.get(name)) is None:
            raise RejectedError("its origin stream does not exist")
        return origin

    async def _check_origin(self, origin: StreamInfo, subject: str) -> None:
        config = origin.config
        if not any(matches(pattern, subject) for pattern in config.get("subjects") or ()):
            raise RejectedError(f"{origin.name} does not listen on {subject!r}; see --to-subject")
        if config.get("no_ack"):
            raise RejectedError(f"{origin.name} does not acknowledge publishes")
        if config["retention"] != "interest":
            return
        # After a transform the stored subject is unknown here, and only an unfiltered consumer is certain to match.
        for consumer in await self._api.consumers(origin.name):
            filters = consumer.config.get("filter_subjects") or [consumer.config.get("filter_subject") or ">"]
            if ">" in filters or (
                not config.get("subject_transform") and any(matches(item, subject) for item in filters)
            ):
                return
        raise RejectedError(f"{origin.name} has interest retention and no consumer that is certain to receive it")

    async def send(self, publish: Publish) -> None:
        """Return once the origin has stored the message. Raise RejectedError, or CommandError if it does not respond."""
        await retry(lambda: self._send_once(publish))

    async def _send_once(self, publish: Publish) -> None:
        headers = _HeaderLines(publish.headers) if publish.headers else None
        try:
            reply = await self._api.client.request(publish.subject, publish.payload, REQUEST_TIMEOUT_S, headers=headers)
            ack = decode_json(reply.data, _PubAck)
        except nats.errors.BadHeaderError as error:
            raise RejectedError(str(error)) from None
        except (nats.errors.Error, InvalidJsonError) as error:
            text = f"{publish.stream} did not acknowledge a message on {publish.subject!r}: {error}"
            may_retry = publish.is_deduplicated or isinstance(error, nats.errors.NoRespondersError)
            raise (ApiError(text, ErrorCode.UNAVAILABLE) if may_retry else CommandError(text)) from None
        if ack.error is not None:
            text = f"{publish.stream} rejected it: {ack.error.description}"
            raise (
                ApiError(text, ack.error.err_code)
                if ack.error.err_code == ErrorCode.UNAVAILABLE
                else RejectedError(text)
            )
        if ack.stream != publish.stream:
            raise RejectedError(f"it was stored in {ack.stream} instead")


def _encoded_size(headers: list[Header]) -> int:
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers)
    try:
        return len(f"NATS/1.0\r\n{lines}\r\n".encode()) if headers else 0
    except UnicodeEncodeError:
        raise RejectedError("its headers are not UTF-8") from None
