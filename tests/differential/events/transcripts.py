"""What a client has seen, in a form that is free of times, IDs and sequences."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from tests.kit.raw_client import Message

PENDING_COUNTS = ("Nats-Pending-Messages", "Nats-Pending-Bytes")


class Kind(Enum):
    """What an observation means to the client."""

    CONNECTION = auto()
    """`-ERR`, an INFO with `ldm`, or the close."""
    TOLD = auto()
    """A status or an error that ends the request."""
    HEARTBEAT = auto()
    """Heartbeats arrive once the service is back."""
    SERVED = auto()
    MISCOUNTED = auto()
    """The client got messages, but not as many as it had asked for."""


@dataclass(frozen=True, slots=True)
class Observation:
    kind: Kind
    text: str


SERVED = Observation(Kind.SERVED, "served")
LAME_DUCK = Observation(Kind.CONNECTION, "INFO ldm")


@dataclass(frozen=True, slots=True)
class Transcript:
    """The observations of one client, in order."""

    observations: tuple[Observation, ...]

    def __str__(self) -> str:
        return " > ".join(each.text for each in self.observations) or "silence"

    def only(self, *kinds: Kind) -> tuple[Observation, ...]:
        return tuple(each for each in self.observations if each.kind in kinds)


def header_fields(message: Message) -> dict[str, str]:
    lines = message.header.decode().split("\r\n")[1:]
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines if line)}


def status_line(message: Message) -> str:
    """Return a message's code and description, or an empty string if it is not a status."""
    return message.header.decode().partition("\r\n")[0].removeprefix("NATS/1.0").strip()


def describe_status(message: Message) -> str:
    """Return the status line, the names of the headers, and the pending counts."""
    fields = sorted(header_fields(message).items())
    names = [f"{name}={value}" if name in PENDING_COUNTS else name for name, value in fields]
    return status_line(message) + (f" [{' '.join(names)}]" if names else "")
