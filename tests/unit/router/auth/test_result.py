"""Client log labels and effective limits."""

from __future__ import annotations

import pytest

from natsfleet.router.auth.result import client_label, min_limit


@pytest.mark.parametrize(
    ("version", "lang", "name", "label"),
    [
        ("", "", "", ""),
        ("", "py", "", "py"),
        ("1", "py", "nm", "v1:py:nm"),
        ("1", "", 'n"m', 'v1:n"m'),
    ],
)
def test_client_label(version: str, lang: str, name: str, label: str) -> None:
    assert client_label(version, lang, name) == label


def test_min_limit_ignores_unlimited() -> None:
    assert min_limit(-1, -1) == -1
    assert min_limit(-1, 5) == 5
    assert min_limit(7, 0) == 0
