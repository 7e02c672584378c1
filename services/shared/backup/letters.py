"""The waiting dead letters and the supplements of a backup, which a restore adds beside the messages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeVar

from natsfleet.shared.engine.queries import LetterBackup

LETTERS_FORMAT_MIN: Final = 13
"""In earlier stored formats, a restore cannot add letters. Their consumers then get the messages again."""
SUPPLEMENTS_FORMAT_MIN: Final = 13
"""In earlier stored formats, a restore leaves out the supplements."""
WITHOUT_LETTERS: Final = (
    "without its waiting dead letters, because the upgrade is not finalized; their consumers get the messages again"
)
_CORRECTIONS_TYPE: Final = b"\x03"
_BATCH_BYTES: Final = 512 << 10
_OVERHEAD_BYTES: Final = 512

T = TypeVar("T")


def estimate_size(letter: LetterBackup) -> int:
    texts = len(letter.target) + len(letter.consumer) + len(letter.reason) + len(letter.detail)
    return _OVERHEAD_BYTES + texts + len(letter.subject) + len(letter.headers) + len(letter.payload)


def split_letters(letters: Iterable[LetterBackup]) -> Iterator[list[LetterBackup]]:
    return _split(letters, estimate_size)


def find_corrections(supplements: Iterable[bytes]) -> list[bytes]:
    """Return the supplements that correct early timestamps. Without them, a message may expire as soon as it is loaded."""
    return [supplement for supplement in supplements if supplement.startswith(_CORRECTIONS_TYPE)]


def split_supplements(supplements: Iterable[bytes]) -> Iterator[list[bytes]]:
    return _split(supplements, lambda supplement: _OVERHEAD_BYTES + len(supplement))


def _split(items: Iterable[T], measure: Callable[[T], int]) -> Iterator[list[T]]:
    """Yield batches that each fit into one log entry. A large item is a batch by itself."""
    batch: list[T] = []
    size = 0
    for item in items:
        if batch and size + measure(item) > _BATCH_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(item)
        size += measure(item)
    if batch:
        yield batch
