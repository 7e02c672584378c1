"""Checks the dead letters that a restore or an import brings."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from natsfleet.jetstream_node.schema.config import NAME_CHARS_MAX
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.backup.requests import SEQUENCE_MAX
from natsfleet.shared.engine.queries import LetterBackup
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import is_valid_name

_INT64_MAX: Final = (1 << 63) - 1
_DELIVERIES_MAX: Final = (1 << 32) - 1
_TEXT_CHARS_MAX: Final = 512


def check_letters(letters: Iterable[LetterBackup]) -> None:
    """Raise ApiError for a letter that no consumer could have given up. The stream worker checks the subject."""
    for letter in letters:
        if field := _find_invalid_field(letter):
            raise ApiError(ErrorCode.BAD_REQUEST, f"a dead letter has an invalid {field}")


def _find_invalid_field(letter: LetterBackup) -> str:
    checks = {
        "id": 0 < letter.id <= _INT64_MAX,
        "seq": 0 < letter.seq <= SEQUENCE_MAX,
        "deliveries": 0 <= letter.deliveries <= _DELIVERIES_MAX,
        "time_ns": abs(letter.time_ns) <= _INT64_MAX,
        "target": 0 < len(letter.target) <= NAME_CHARS_MAX and is_valid_name(letter.target),
        "consumer": 0 < len(letter.consumer) <= NAME_CHARS_MAX,
        "reason": len(letter.reason) <= _TEXT_CHARS_MAX,
        "detail": len(letter.detail) <= _TEXT_CHARS_MAX,
    }
    for field, is_valid in checks.items():
        if not is_valid:
            return field
    return ""
