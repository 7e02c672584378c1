"""Seeds for `backup_archive`: the same messages in each input format, for streams with different features."""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from natsfleet.shared.backup.archive import END, encode_entry
from tests.kit.raw_mqtt import varint

ENTRIES, FILE_STORE, MESSAGES = range(3)
FEATURES: Final = ("plain", "limits", "last-value", "expiry", "schedules", "counter", "interest", "workqueue")
START_NS: Final = 1_800_000_000 * 10**9
PART: Final = b"--8<"
CONSUMER_STATE: Final = struct.pack("<8Q", 3, 2, 1, 1, 2, 2, START_NS + 10**9, 1)


class Message(NamedTuple):
    """A message in a backup."""

    seq: int
    subject: bytes
    header_lines: bytes
    payload: bytes = b"x"

    @property
    def headers(self) -> bytes:
        """The header block, or nothing."""
        return b"NATS/1.0\r\n" + self.header_lines + b"\r\n\r\n" if self.header_lines else b""


CONTENT: Final = (
    Message(1, b"a.b", b"", b'{"val":"7"}'),
    Message(2, b"a.c", b"Nats-Msg-Id: 1\r\nNats-TTL: 3s\r\nNats-Stream-Source: O 5 > >"),
    Message(4, b"a.s", b"Nats-Schedule: @every 4s\r\nNats-Schedule-Target: a.t\r\nNats-Schedule-Source: a.b"),
    Message(5, b"a.u", b"Nats-Schedule: */5 * * * * *\r\nNats-Schedule-Target: a.t\r\nNats-Schedule-TTL: 1s"),
    Message(6, b"a.t", b"Nats-Scheduler: a.s\r\nNats-Schedule-Next: 2027-01-15T08:00:01Z\r\nNats-Rollup: sub"),
    Message(99, b"a.b", b'Nats-Counter-Sources: {"O":{"a":"1"}}\r\nNats-TTL: never', b'{"val":"-9"}'),
)


def backup_seeds() -> dict[str, bytes]:
    """Return the seeds by name."""
    entries = b"".join(encode_entry(each.subject.decode(), each.payload, seq=each.seq) for each in CONTENT) + END
    messages = [
        struct.pack("<2Q", each.seq, each.seq) + each.subject + b"\n" + each.headers + each.payload for each in CONTENT
    ]
    tombstone = _record(Message(1 << 62 | 2, b"", b"", b""))
    blocks = [b"".join(map(_record, CONTENT[:3])), b"".join(map(_record, CONTENT[3:])) + tombstone]
    seeds = {f"file-store-{version}": _seed(FILE_STORE, [_index(version), *blocks]) for version in range(1, 5)}
    seeds["file-store-without-index"] = _seed(FILE_STORE, [b"", *blocks])
    for number, name in enumerate(FEATURES):
        seeds[f"entries-{name}"] = _seed(ENTRIES | number << 2, [entries])
        seeds[f"messages-{name}"] = _seed(MESSAGES | number << 2, messages)
    return seeds


def _seed(options: int, parts: list[bytes]) -> bytes:
    return bytes([options, 1]) + PART.join([CONSUMER_STATE, *parts])


def _record(message: Message) -> bytes:
    """Encode a record of nats-server's file store. Its checksum is not read."""
    headers = struct.pack("<I", len(message.headers)) + message.headers if message.headers else b""
    body = struct.pack("<QqH", message.seq, START_NS, len(message.subject)) + message.subject + headers
    body += message.payload + bytes(8)
    return struct.pack("<I", len(body) + 4 | bool(headers) << 31) + body


def _index(version: int) -> bytes:
    """Encode an `index.db` with one subject and one block, in which sequence 2 is deleted."""
    totals = b"".join(map(varint, (5, 500, 1, 0, 99, 0)))
    subjects = b"\x01\x03a.b\x02\x01\x02"
    block = b"".join(map(varint, (1, 1, 500, 1, 0, 99, 0, 1))) + bytes(min(version, 3) - 1)
    deleted = struct.pack("<2B2IQQ248xH", 22, 2, 1, 1, 0, 1 << 2, 1)
    return bytes([11, version]) + totals + subjects + block + deleted
