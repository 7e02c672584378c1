"""The waiting dead letters in a backup."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from services.shared.engine.queries import LetterBackup

LETTERS_FORMAT_MIN: Final = 13
"""In earlier stored formats, a restore cannot add letters. Their consumers then get the messages again."""
WITHOUT_LETTERS: Final = (
    "without its waiting dead letters, because the upgrade is not finalized; their consumers get the messages again"
)
_BATCH_BYTES: Final = 512 << 10
_OVERHEAD_BYTES: Final = 512


def estimate_size(letter: LetterBackup) -> int:
    texts = len(letter.target) + len(letter.consumer) + len(letter.reason) + len(letter.detail)
    return _OVERHEAD_BYTES + texts + len(letter.subject) + len(letter.headers) + len(letter.payload)


def split_letters(letters: Iterable[LetterBackup]) -> Iterator[list[LetterBackup]]:
    """Yield batches that each fit into one log entry. A large letter is a batch by itself."""
    batch, size = list[LetterBackup](), 0
    for letter in letters:
        if batch and size + estimate_size(letter) > _BATCH_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(letter)
        size += estimate_size(letter)
    if batch:
        yield batch
