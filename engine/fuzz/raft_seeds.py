"""Seeds for `raft_packets`: each kind of message, sent to a leader and to a follower."""

from __future__ import annotations

import struct
from typing import Final

FOLLOWER, OTHER, LEADER = range(3)
"""Node indexes. A node's ID is one higher. At the start, the term is 1 and the log has one entry."""
WAIT, PROPOSE, CHECKPOINT, RESTART, ISOLATE, READ, CHANGE, TRANSFER, _UNSEALED, FORGE = (n << 2 for n in range(10))
GROUP: Final = 1
NORMAL, CONF_CHANGE = 1, 3


def raft_seeds() -> dict[str, bytes]:
    """Return the seeds by name."""
    seeds = {}
    for name, message in _messages().items():
        steps = [
            bytes([LEADER | PROPOSE]),
            _forge(OTHER, LEADER, term=1, message=message),
            _forge(LEADER, FOLLOWER, term=2, message=message),
            bytes([WAIT, 3]),
        ]
        seeds[name] = b"--8<".join(steps)
    lag = [(FOLLOWER | ISOLATE, 0), (WAIT, 12), (LEADER | PROPOSE, 0), (LEADER | CHECKPOINT, 0)]
    scripts = {
        "snapshot": [*lag, (FOLLOWER | ISOLATE, 0), (WAIT, 4)],
        "election": [(LEADER | ISOLATE, 0), (LEADER | PROPOSE, 0), (WAIT, 15), (WAIT, 9), (LEADER | ISOLATE, 0)],
        "restart": [(LEADER | PROPOSE, 0), (LEADER | RESTART, 0), (WAIT, 6)],
        "membership": [(LEADER | CHANGE, 0x1C), (WAIT, 2), (LEADER | CHANGE, 0x2E), (WAIT, 4)],
        "transfer": [(LEADER | TRANSFER, OTHER), (WAIT, 2)],
        "reads": [(LEADER | READ, 0), (FOLLOWER | READ, 0), (WAIT, 2)],
    }
    return seeds | {name: b"--8<".join(map(bytes, steps)) for name, steps in scripts.items()}


def _epoch(node: int) -> bytes:
    return b"@ep%d" % node


def _peer(node: int) -> bytes:
    return _epoch(node) + struct.pack("<I", node + 1)


def _forge(sender: int, receiver: int, *, term: int, message: bytes) -> bytes:
    header = struct.pack("<I4sQ?", sender + 1, b"@in%d" % sender, 0, False)
    envelope = struct.pack("<I4s4sQ", GROUP, _epoch(sender), _epoch(receiver), term)
    return bytes([receiver | FORGE]) + header + envelope + message


def _append(*, prev: int, matched: int, entry_type: int, data: bytes) -> bytes:
    return struct.pack("<B6QIQBI", 1, prev, 1, 3, matched, 0, 0, 1, 2, entry_type, len(data)) + data


def _messages() -> dict[str, bytes]:
    voters = struct.pack("<I", 3) + b"".join(map(_peer, range(3)))
    members = voters + struct.pack("<6IQ", 0, 0, 3, 1, 2, 3, 0)
    return {
        "append": _append(prev=2, matched=0, entry_type=NORMAL, data=b"x"),
        "append-conflict": _append(prev=1, matched=0, entry_type=NORMAL, data=b"x"),
        "append-lost-log": _append(prev=2, matched=9, entry_type=NORMAL, data=b"x"),
        "append-members": _append(prev=2, matched=0, entry_type=CONF_CHANGE, data=members),
        "append-accepted": struct.pack("<B2Q", 2, 2, 1),
        "append-rejected": struct.pack("<B4Q", 3, 2, 1, 1, 0),
        "request-vote": struct.pack("<BB2Q", 4, 2, 2, 1),
        "vote-response": bytes([5, 2]),
        "timeout-now": bytes([6]),
        "quiesce": struct.pack("<BQ", 7, 2),
        "join": bytes([8]),
        "install-snapshot": struct.pack("<B2Q", 9, 7, 2) + members + struct.pack("<I?I", 0, True, 0),
        "snapshot-ack": struct.pack("<BQI", 10, 2, 0),
        "forwarded-join": bytes([11]) + struct.pack("<2I", 5, 1),
        "invite": bytes([12]),
        "survey": struct.pack("<BQ", 13, 1),
        "survey-response": struct.pack("<B4Q2?", 14, 1, 2, 1, 2, False, True) + members,
    }
