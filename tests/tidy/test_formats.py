"""Check that the engine and the control plane agree on the stored format that adds each of their common features."""

from __future__ import annotations

import re

import pytest

from services.shared.wire import stored_formats
from tests.tidy.repository import text


@pytest.mark.parametrize(
    ("rule", "first_format"),
    [
        ("CHECKED_SOURCING", stored_formats.SOURCING_FORMAT),
        ("SCHEDULES", stored_formats.SCHEDULES_FORMAT),
        ("DEAD_LETTERS", stored_formats.DEAD_LETTERS_FORMAT),
        ("KEY_ORDER", stored_formats.KEY_ORDER_FORMAT),
        ("SYNC_INTERVALS", stored_formats.SYNC_INTERVAL_FORMAT),
    ],
)
def test_tables_name_the_same_format(rule: str, first_format: int) -> None:
    rules = dict(re.findall(r"const (\w+): Self = Self \{ since: (\d+) \}", text("engine/streams/src/formats.rs")))
    assert int(rules[rule]) == first_format
