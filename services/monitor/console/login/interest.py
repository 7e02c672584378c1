"""Finds out whether a stream with interest retention has kept a message. It also acknowledges those that it drops."""

from __future__ import annotations

import asyncio
from typing import Literal, TypeAlias

from natsfleet.monitor.console.login.bystanders import LOOKUP_S, list_consumers
from natsfleet.monitor.console.login.requests import Outcome, Response, check_name
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.operations.publishing import Ack
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.wire.jetstream_errors import ErrorCode

_Fate: TypeAlias = Literal["kept", "dropped", "unknown"]


async def report_ack(api: JetStream, ack: Ack, subject: str) -> Outcome:
    """Say what has become of a message. It is published already, so a lookup that fails is no error."""
    acknowledged = f"{ack.stream} has acknowledged the message as sequence {ack.seq}"
    try:
        async with asyncio.timeout(LOOKUP_S):
            fate = await _find_fate(api, ack, subject)
    except (TimeoutError, CommandError):
        fate = "unknown"
    if fate == "dropped":
        text = f"{acknowledged} and dropped it, because it has interest retention and no consumer reads {subject}."
        return Outcome(text, is_warning=True)
    if fate == "unknown":
        return Outcome(f"{acknowledged}. If it has interest retention, it keeps only what a consumer reads.")
    return Outcome(f"{ack.stream} has accepted the message as sequence {ack.seq}.")


async def _find_fate(api: JetStream, ack: Ack, subject: str) -> _Fate:
    info = await api.stream(check_name(ack.stream))
    if info.config.get("retention") != "interest":
        return "kept"
    stored = await api.find(
        Response, f"STREAM.MSG.GET.{ack.stream}", {"seq": ack.seq}, missing=ErrorCode.MESSAGE_NOT_FOUND
    )
    if stored is not None:
        return "kept"
    if not _is_stored_unchanged(info, subject):
        return "unknown"
    # A quick consumer may have acknowledged the message already.
    async for consumer in list_consumers(api, ack.stream):
        if any(overlap(each, subject) for each in consumer.filters):
            return "kept"
    return "dropped"


def _is_stored_unchanged(info: StreamInfo, subject: str) -> bool:
    """After a mapping, an import or a transform, the consumers' filters apply to another subject."""
    if info.config.get("subject_transform"):
        return False
    return any(overlap(subject, each) for each in info.config.get("subjects") or ())
