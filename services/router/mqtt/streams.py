"""Finds or creates the three MQTT streams of an account."""

from __future__ import annotations

import secrets
from typing import Final

from msgspec import Struct

from natsfleet.router.jetstream.client import RejectedError, StoreError
from natsfleet.router.mqtt.client import Client
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.mqtt import (
    MQTT_MESSAGES_PREFIX,
    MQTT_MESSAGES_STREAM,
    MQTT_RETAINED_PREFIX,
    MQTT_SESSIONS_STREAM,
)
from natsfleet.shared.wire.quote import quote

MESSAGES: Final = MQTT_MESSAGES_STREAM
RETAINED: Final = "$MQTT_rmsgs"
SESSIONS: Final = MQTT_SESSIONS_STREAM
STREAMS: Final = (MESSAGES, RETAINED, SESSIONS)

DUPLICATE_WINDOW_NS: Final = 600 * SECOND
"""How long a client may take to repeat a QoS 2 message whose router crashed while storing it."""

_LAST_PER_SUBJECT: Final[dict[str, object]] = {"max_msgs_per_subject": 1, "allow_direct": True, "allow_msg_ttl": True}
_TOO_MANY_REPLICAS: Final = (ErrorCode.NO_SUITABLE_PEERS, ErrorCode.REPLICAS_NEED_CLUSTER)


class Layout(Struct, frozen=True, kw_only=True):
    """`prefix` starts the subjects of session records. It is random, so that a stream behind a leafnode has another."""

    prefix: str
    domain: str


class _AccountInfo(Struct):
    domain: str = ""


async def has_streams(client: Client) -> bool:
    """Return whether the account has all MQTT streams. Raise StoreError if JetStream is unavailable."""
    return set(await client.names("STREAM.NAMES", subject="$MQTT.>")).issuperset(STREAMS)


async def open_streams(client: Client, *, account: str, log: Logger) -> Layout:
    """Raise StoreError if the streams are unavailable."""
    domain = (await client.read(_AccountInfo, "INFO")).domain
    opener = _Opener(client, account, log)
    await opener.open(
        MESSAGES,
        subject=f"{MQTT_MESSAGES_PREFIX}>",
        initial={"retention": "interest", "duplicate_window": DUPLICATE_WINDOW_NS},
    )
    await opener.open(RETAINED, subject=f"{MQTT_RETAINED_PREFIX}>", required=_LAST_PER_SUBJECT)
    subject = f"$MQTT.sessions.{secrets.token_hex(6)}.>"
    match (await opener.open(SESSIONS, subject=subject, required=_LAST_PER_SUBJECT)).config.get("subjects"):
        case [str(existing)] if existing.startswith("$MQTT.sessions.") and existing.endswith(".>"):
            return Layout(prefix=existing.removesuffix(">"), domain=domain)
        case _:
            raise StoreError(f"stream {SESSIONS} must have one subject of the form $MQTT.sessions.NAME.>")


class _Opener:
    def __init__(self, client: Client, account: str, log: Logger) -> None:
        self._client = client
        self._account = account
        self._log = log

    async def open(
        self,
        name: str,
        *,
        subject: str,
        initial: dict[str, object] | None = None,
        required: dict[str, object] | None = None,
    ) -> StreamInfo:
        """Create a stream with `initial` and `required`, or add `required` to one that already exists."""
        required = required or {}
        try:
            info = await self._client.find_stream(name) or await self._create(
                name, {"subjects": [subject], **(initial or {}), **required}
            )
            if any(info.config.get(key) != value for key, value in required.items()):
                info = await self._client.read(StreamInfo, f"STREAM.UPDATE.{name}", info.config | required)
        except RejectedError as error:
            raise RejectedError(f"cannot open stream {name}: {error}") from None
        wanted, replicas = self._client.settings.replicas, info.config.get("num_replicas")
        if len(wanted) == 1 and replicas != wanted[0]:
            stream = f"'{self._account} > {name}'"
            self._log.warn(
                f"MQTT stream replicas mismatch: current is {replicas} but configuration is {wanted[0]} for {stream}",
                About(self._account, name),
            )
        return info

    async def _create(self, name: str, config: dict[str, object]) -> StreamInfo:
        failure = RejectedError("no replica count is allowed")
        for replicas in self._client.settings.replicas:
            request = {"name": name, "storage": "file", "num_replicas": replicas, **config}
            try:
                info = await self._client.read(StreamInfo, f"STREAM.CREATE.{name}", request)
            except RejectedError as error:
                failure = error
                if error.err_code == ErrorCode.STREAM_NAME_IN_USE and (created := await self._client.find_stream(name)):
                    return created  # by another router
                if error.err_code not in _TOO_MANY_REPLICAS:
                    break
            else:
                self._log.info(
                    f"Created MQTT stream {name} with replicas {replicas} for account {quote(self._account)}",
                    About(self._account, name),
                )
                return info
        raise failure
