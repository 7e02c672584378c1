"""The requests and responses of `ACCOUNT.BACKUP`, `STREAM.EXPORT` and `STREAM.IMPORT`.

See `docs/design/operations.md#backups` and `docs/design/operations.md#staged-streams`.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal, NamedTuple, TypeAlias
from urllib.parse import quote as escape

import msgspec

from natsfleet.shared.backup.consumers import ConsumerState, Part
from natsfleet.shared.engine.queries import LetterBackup

ENDPOINT: Final = "ACCOUNT.BACKUP"
"""The system account lists other accounts here, and sends its requests for them below it."""
UNRESOLVED: Final = "the resolver has not supplied account"
SEQUENCE_MAX: Final = 1 << 62
HEADROOM_BYTES: Final = 8 << 20
"""How far an `ImportBatch` may exceed `max_payload`."""

_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=SEQUENCE_MAX)]
View: TypeAlias = Literal[
    "state",
    "consumers",
    "messages",
    "checksum",
    "sequences",
    "capture",
    "captured_messages",
    "captured_sequences",
    "release",
]


class BackupAccounts(msgspec.Struct, frozen=True):
    """The accounts that the sender may back up: its own or, for the system account, all that have streams."""

    accounts: list[str]
    is_system: bool = False
    staging_format: int = 0
    """The stored format that a staged stream would have, or 0 if some node is of a release without `STREAM.PLAN`."""


class ExportRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The JSON body of `STREAM.EXPORT`. A stream with another creation time than `created` counts as missing.

    `state` and `consumers` give JSON with the configuration, the state and, for the latter, all positions. `messages`
    gives archive entries, and `sequences` an encoded `SequenceSet`, both from the start of `first` to `last`.
    `checksum` reads such entries too, but gives only their CRC-32 as a decimal number, continued from `crc`. A request
    with the `token` of a `Piece` fetches that response from `offset` on.

    Those views read the stream as it is at each request. `capture` is like `consumers`, which it omits unless
    `with_consumers` is set, and also gives the ID of a capture. With that ID as `capture`, `captured_messages` and
    `captured_sequences` read the stream as it was then, until `release`. The capture may give up the messages before
    `passed_seq`. These reads have their own names because release 1.2.0 would ignore the ID.
    """

    view: View
    created: str = ""
    first: _Number = 0
    last: _Number = SEQUENCE_MAX
    max_payload: _Number = SEQUENCE_MAX
    token: _Number = 0
    offset: _Number = 0
    crc: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)] = 0
    with_consumers: bool = False
    capture: _Number = 0
    passed_seq: _Number = 0


class Piece(msgspec.Struct, frozen=True):
    """A response in MessagePack, with up to `max_payload` of `total` bytes. Messages continue at `next_seq`, unless 0."""

    token: int
    total: int
    next_seq: int
    data: bytes


class Fragment(msgspec.Struct, frozen=True):
    """The body of a request: the part of an encoded message of `total` bytes that starts at `offset`."""

    offset: int
    total: int
    data: bytes


class RemovedRange(NamedTuple):
    """Stream sequences from `first` to `last`, inclusive."""

    first: int
    last: int


class ImportBatch(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Applied in the order of its fields. `entries` are messages in archive encoding. They are refused unless the
    stream has reached `after_seq`, so a batch can be sent before the previous one is confirmed.

    `supplements` and `dead_letters` need stored format 13. The former must come after all messages, and the latter before
    the positions of their consumers.
    `definitions` has the JSON configurations of consumers, which replace those of the same names. With a `part`, each
    position in `consumers` is that part of a large one. `sources` has origin sequences by a source's index. They advance
    the positions that the messages have set. If a stream that never had a message `was_purged`, it reports sequence 1 as
    its first. `history` is that of the backup's capture. It needs stored format 13, and must follow the last message.
    """

    entries: bytes = b""
    remove: list[RemovedRange] = []
    supplements: list[bytes] = []
    dead_letters: list[LetterBackup] = []
    definitions: dict[str, bytes] = {}
    consumers: dict[str, ConsumerState] = {}
    part: Part = ""
    sources: dict[int, Annotated[int, msgspec.Meta(ge=0)]] = {}
    history: bytes = b""
    was_purged: bool = False
    after_seq: int = 0


def account_prefix(account: str) -> str:
    """Return the tokens that come between the API's prefix and a request for `account`, with their last dot."""
    return f"{ENDPOINT}.{escape(account, safe='$').replace('.', '%2E')}."
