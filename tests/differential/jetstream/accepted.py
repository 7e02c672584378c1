"""The accepted differences from nats-server. Every other difference is a finding.

Three more are not generated, because the states diverge afterwards:

- An update to `"republish": {}`. nats-server accepts it and then stores each message endlessly; natsfleet rejects it.
- `Nats-Expected-Last-Msg-Id` on a cluster. nats-server treats a mismatch as a write error and the stream stops responding.
  In a fast batch, nats-server continues a batch that allows no gaps.
- A restart of all nodes with a replicated memory stream. Only natsfleet keeps the messages.
"""

from __future__ import annotations

import msgspec

from tests.differential.jetstream.operations import Json


class Accepted(msgspec.Struct, frozen=True):
    """`pattern` is a regular expression that is searched for in `Difference.signature`."""

    pattern: str
    reason: str


ACCEPTED = (
    Accepted(
        r'^(pull|CONSUMER\.RESET) reply/0: "<absent>" != "503"',
        "natsfleet answers a request to an unknown consumer with 503, where nats-server is silent.",
    ),
    Accepted(
        r"^(?!ack )\S+ ADVISORY\.CONSUMER\.MSG_TERMINATED\S+/deliveries:",
        "For a removed message, nats-server reports one redelivery too few.",
    ),
    Accepted(
        r"/(mirror|sources/[#\d]+)/lag:",
        "nats-server reports one message too few, and none of those that the stream has rejected.",
    ),
    Accepted(
        r'/(mirror|sources/[#\d]+)/error: (null|"<absent>") != "\d+/(10054|10077|10109|10169|10172) ',
        "nats-server retries a message that the stream cannot store without reporting the error.",
    ),
    Accepted(
        r'/sources/[#\d]+/seq: "<absent>" != ',
        "nats-server records no progress for a message that interest retention discards.",
    ),
    Accepted(r"/metadata/_nats\.ver:", "Each server reports its own version."),
    Accepted(
        r'/error: "400/10025 invalid JSON.* != "400/10025 invalid JSON',
        "The rest of the description comes from the JSON library.",
    ),
    Accepted(
        r'/status: "400 Bad Request - (json:|invalid character|unexpected end).* != "400 Bad Request',
        "The same, for pull requests.",
    ),
)


def correct_stream_state(state: Json) -> None:
    """Undo a nats-server bug that a pattern cannot single out: a new file stream lists sequence 0 as deleted."""
    if state.get("deleted") == [0]:
        del state["deleted"], state["num_deleted"]
