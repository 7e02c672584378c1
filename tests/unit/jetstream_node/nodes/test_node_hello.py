"""Nodes know each other by what they say, and who is silent is away."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from services.jetstream_node.nodes.hello import Hello, number_of, read_hello
from services.jetstream_node.nodes.roster import SILENT_NS, Roster

ONE = Hello(
    number=1, life=7, start=3, name="n1", server_id="N1", cluster="C", domain="", tags=("az:1",), memory_bytes=1,
    file_bytes=2,
)  # fmt: skip
OTHER = replace(ONE, number=2, name="n2", server_id="N2")


def test_a_hello_comes_as_it_was_said() -> None:
    assert read_hello(ONE.text()) == ONE


@pytest.mark.parametrize("changed", [{"number": 0}, {"number": "1"}, {"tags": [1]}, {"knows": 1}, {"name": 1}])
def test_what_no_node_says_is_ignored(changed: dict[str, object]) -> None:
    assert read_hello(json.dumps(json.loads(ONE.text()) | changed).encode()) is None
    assert read_hello(b"[") is None


def test_who_is_silent_or_leaves_is_away() -> None:
    roster = Roster(ONE)
    assert roster.hear(OTHER, 0)
    assert not roster.hear(OTHER, 1)
    assert [hello.name for hello in roster.present(1)] == ["n1", "n2"]
    assert not roster.is_there(2, 1 + SILENT_NS)
    roster.lost(2)
    assert not roster.is_there(2, 1)
    assert roster.is_there(1, 1 + SILENT_NS)


def test_other_clusters_are_not_counted() -> None:
    roster = Roster(ONE)
    assert not roster.hear(replace(OTHER, cluster="D"), 0)
    assert not roster.hear(replace(OTHER, domain="edge"), 0)
    assert not roster.others()


def test_a_name_always_has_the_same_number() -> None:
    assert number_of("n1") == number_of("n1") != number_of("n2")
    assert 0 < number_of("n1") < 1 << 32


def test_nodes_of_other_releases_are_understood() -> None:
    """While a cluster is upgraded some say more, and some less."""
    said = json.loads(ONE.text())
    assert read_hello(json.dumps(said | {"mood": "fine"}).encode()) == ONE
    del said["leaves"]
    assert read_hello(json.dumps(said).encode()) == ONE
    del said["number"]
    assert read_hello(json.dumps(said).encode()) is None
