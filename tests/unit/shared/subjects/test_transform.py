"""Mapping validation, using the same tables as the engine."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.subjects.transform import find_mapping_error, find_transform_error
from tests.kit.subject_tables import table_rows


@dataclass(frozen=True)
class To:
    """A mapping destination."""

    subject: str
    weight: int = 100
    cluster: str = ""


@pytest.mark.parametrize(("source", "destination", "error"), table_rows("mapping_destinations", cells=3))
def test_destination_table(source: str, destination: str, error: str) -> None:
    assert (find_transform_error(source=source, destination=destination) or "") == error


@pytest.mark.parametrize(("source", "destination", "published", "result"), table_rows("mappings", cells=4))
def test_valid_mappings_pass(source: str, destination: str, published: str, result: str) -> None:
    assert find_transform_error(source=source, destination=destination) is None


def test_empty_destination_is_rejected() -> None:
    assert find_transform_error(source="a", destination="") == "invalid mapping destination: invalid transform"


def test_too_many_tokens_are_rejected() -> None:
    long = ".".join("a" * 256)
    assert find_transform_error(source="a", destination=long) is not None
    assert find_transform_error(source=long, destination="a") == "invalid subject"
    assert find_transform_error(source=long[2:], destination=long[2:]) is None


@pytest.mark.parametrize(
    ("source", "destinations", "error"),
    [
        ("a", [To("b", 60), To("c", 40)], None),
        ("a", [], None),
        ("a", [To("b", 60, "X"), To("c", 60)], None),
        ("a", [To("b", 60), To("c", 60)], "total weight needs to be <= 100"),
        ("a", [To("b", 60, "X"), To("c", 60, "X")], "total weight needs to be <= 100"),
        ("a", [To("b", 60), To("b", 40, "X")], 'duplicate entry for "b"'),
        ("a", [To("b", 60), To("b", 60)], 'duplicate entry for "b"'),
        ("a", [To("b", 101)], "individual weights need to be <= 100"),
        ("a", [To("b", -1)], "individual weights need to be <= 100"),
        ("a.*", [To("b.*", 10)], "invalid subject"),
        ("a.*", [To("b.$9", 60), To("c", 60)], "invalid mapping destination: wildcard index out of range in $9: [9]"),
    ],
)
def test_destinations_are_validated_in_order(source: str, destinations: list[To], error: str | None) -> None:
    assert find_mapping_error(source=source, destinations=destinations) == error


@given(st.text(), st.text(alphabet="$b.{}() a-1,*>", max_size=30))
def test_arbitrary_input_does_not_raise(source: str, destination: str) -> None:
    for pattern in (source, "a.*", "*.>", "a"):
        error = find_transform_error(source=pattern, destination=destination)
        assert error is None or error
