"""The history of a run: what the clients sent and saw, and which faults were injected.

Times are seconds since the start of the run, on the test's monotonic clock.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

NEVER = math.inf


@dataclass(frozen=True)
class Stream:
    """`host` is the node of a stream with one replica. A stream with `per_subject` is a key-value bucket."""

    name: str
    host: str = ""
    per_subject: int = 0
    overrides: Mapping[str, object] = field(default_factory=dict, compare=False)
    """Fields that replace those of its usual configuration."""


@dataclass(frozen=True)
class Connection:
    """A client that reconnects gets a new number."""

    number: int
    node: str


@dataclass(frozen=True)
class Publish:
    """A publish or a key-value put. Its payload is the number of its request, so each repeat is a new message."""

    subject: str
    padding: int = field(default=0, compare=False, repr=False)
    """So many spaces follow the number."""


@dataclass(frozen=True)
class Purge:
    """A purge of one subject, or of the whole stream if `subject` is empty."""

    subject: str = ""


@dataclass(frozen=True)
class DeleteMessage:
    seq: int


@dataclass(frozen=True)
class Update:
    """An update that sets `max_msgs`, or lifts that limit if it is 0."""

    max_msgs: int = 0


@dataclass(frozen=True)
class DeleteStream:
    pass


@dataclass(frozen=True)
class CreateStream:
    pass


Operation = Publish | Purge | DeleteMessage | Update | DeleteStream | CreateStream


@dataclass
class Request:
    """Requests are numbered in the order in which they were sent. An answer counts even after the client's time-out."""

    number: int
    connection: Connection
    stream: Stream
    operation: Operation
    sent_at: float
    succeeded_at: float = NEVER
    seq: int = 0
    """The sequence in the acknowledgement of a publish."""
    error: str = ""

    @property
    def has_succeeded(self) -> bool:
        return self.succeeded_at < NEVER


@dataclass(frozen=True)
class Read:
    """A linearizable read of a whole stream. `messages` has the numbers of the publishes that it returned."""

    stream: Stream
    began_at: float
    ended_at: float
    messages: frozenset[int]


class FaultKind(Enum):
    PAUSE = "pause"
    PAUSE_ROUTER = "pause-router"
    PAUSE_JETSTREAM = "pause-jetstream"
    KILL = "kill"
    ELECTION = "election"
    """A node is killed, and a second one is paused for a moment, so that requests wait for the next leader."""
    CUT = "cut"
    CLOCK_FORWARD = "clock-forward"
    CLOCK_BACK = "clock-back"


@dataclass
class Fault:
    """The fault was in effect during the whole interval."""

    kind: FaultKind
    node: str
    began_at: float
    ended_at: float = NEVER


@dataclass
class Vacancy:
    """An interval in which a stream certainly had no leader, while `node` was running."""

    stream: Stream
    node: str
    began_at: float
    ended_at: float


@dataclass
class History:
    """Each list is in the order of time."""

    requests: list[Request] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    vacancies: list[Vacancy] = field(default_factory=list)
