"""Refuses a cut-over that would leave acknowledged MQTT messages behind with the sessions that wait for them."""

from __future__ import annotations

from collections import Counter
from typing import Final

import msgspec
import trio

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.wire.mqtt import MQTT_MESSAGES_PREFIX, MQTT_MESSAGES_STREAM
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.quote import quote
from natsfleet.tools.migrate.freeze import POLL_S
from natsfleet.tools.migrate.selection import Settings, list_session_streams

QUEUE_STREAMS: Final = (MQTT_MESSAGES_STREAM, "$MQTT_qos2in")
"""nats-server keeps a QoS 2 message in the second from its PUBREC until its publisher's PUBREL."""
NAMED_SUBJECTS_MAX: Final = 10


class _State(msgspec.Struct, frozen=True):
    messages: int = 0
    subjects: dict[str, int] | None = None


class _SubjectsInfo(msgspec.Struct, frozen=True):
    state: _State


async def check_mqtt_queues(js: JetStream, settings: Settings, *, is_return: bool, ack_wait_s: float) -> None:
    """Raise CommandError if a stream that stays behind has messages that no connected client takes in time."""
    if settings.streams or settings.leaves_mqtt_messages:
        return
    staying = list_session_streams(await js.names("STREAM.NAMES"), is_return=is_return)
    deadline_s = trio.current_time() + ack_wait_s
    queues = []
    for name in QUEUE_STREAMS:
        if name in staying and not await _wait_until_delivered(js, name, deadline_s=deadline_s):
            queues.append(await _describe_queue(js, name))
    if queues:
        raise CommandError(
            f"MQTT sessions do not migrate, and the {js.side} has acknowledged messages that their subscribers have "
            f"not received: {'; '.join(queues)}. The cut-over has not begun. Let those clients connect to the "
            f"{js.side} and run again, or add --leave-mqtt-messages"
        )


async def _wait_until_delivered(js: JetStream, name: str, *, deadline_s: float) -> bool:
    """Return whether the messages that a stream has now leave it in time. Publishers may add others meanwhile."""
    state = (await js.stream(name)).state
    last_seq = state.last_seq
    while state.messages and state.first_seq <= last_seq:
        if trio.current_time() >= deadline_s:
            return False
        await trio.sleep(POLL_S)
        state = (await js.stream(name)).state
    return True


async def _describe_queue(js: JetStream, name: str) -> str:
    state = (await js.read(_SubjectsInfo, f"STREAM.INFO.{name}", {"subjects_filter": ">"})).state
    largest = Counter(state.subjects or {}).most_common(NAMED_SUBJECTS_MAX)
    parts = [f"{count} on {quote(subject.removeprefix(MQTT_MESSAGES_PREFIX))}" for subject, count in largest]
    if (others := state.messages - sum(count for _, count in largest)) > 0:
        parts.append(f"{others} on other subjects")
    return f"{counted(state.messages, 'message')} in {name} ({', '.join(parts)})"
