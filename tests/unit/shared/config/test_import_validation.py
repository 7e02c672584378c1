"""Import authorization and cycle detection. Error messages are tested by the tables in `spec/config`."""

from __future__ import annotations

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.config.import_cycles import CHAIN_MAX, intersection
from natsfleet.shared.config.import_validation import ExportIndex, find_import_export_errors
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.imports_exports import ServiceExport, ServiceImport, StreamExport, StreamImport
from natsfleet.shared.subjects.tokens import matches, overlap
from natsfleet.shared.subjects.transform import find_import_error, local_filter, number_wildcards


def test_narrowest_export_wins() -> None:
    exports = [
        StreamExport(subject="a.>"),
        StreamExport(subject="a.secret.*", accounts=("C",)),
        StreamExport(subject="*.secret.*"),
        StreamExport(subject="a.secret.x"),
    ]
    for subject, expected in [("a.b", 0), ("a.secret.y", 1), ("a.secret.x", 3), ("b.secret.x", 2), ("a.secret.*", 1)]:
        assert ExportIndex(exports).find(subject) is exports[expected], subject
    assert ExportIndex(exports).find("b") is None


def test_repeated_export_is_the_first_for_its_own_subject_and_else_the_last() -> None:
    exports = [StreamExport(subject="a.*"), StreamExport(subject="a.*", accounts=("C",))]
    assert [ExportIndex(exports).find(subject) for subject in ("a.*", "a.b")] == exports


def test_export_restricts_importers() -> None:
    assert ExportIndex([StreamExport(subject="a")]).allows("a", importer="X")
    assert not ExportIndex([StreamExport(subject="a", accounts=("B",))]).allows("a", importer="X")
    own = ExportIndex([StreamExport(subject="a.*", account_token_position=2)])
    assert own.allows("a.X", importer="X")
    assert not own.allows("a.Y", importer="X")
    assert not own.allows("a.*", importer="X")


def test_exports_with_too_many_wildcard_layouts_are_rejected() -> None:
    exports = tuple(StreamExport(subject=".".join(tokens)) for tokens in product("a*", repeat=10))
    assert not list(find_import_export_errors([AccountOptions(name="A", stream_exports=exports[:513])]))
    assert list(find_import_export_errors([AccountOptions(name="A", stream_exports=exports[:514])])) == [
        'The stream exports of account "A" have more than 512 different arrangements of wildcards'
    ]


@pytest.mark.parametrize(
    ("one", "other", "both"),
    [
        ("a.*", "*.b", "a.b"),
        ("a.>", "*.b.c", "a.b.c"),
        (">", "a.*", "a.*"),
        ("a.>", "a", None),
        ("a.b", "a.c", None),
        ("*.>", "a.>", "a.>"),
    ],
)
def test_filter_intersection(one: str, other: str, both: str | None) -> None:
    assert intersection(one, other) == both
    assert intersection(other, one) == both


PATTERNS = st.lists(st.sampled_from("ab*"), min_size=1, max_size=3).flatmap(
    lambda tokens: st.sampled_from([".".join(tokens), ".".join([*tokens, ">"])])
)


@given(PATTERNS, PATTERNS, st.lists(st.sampled_from("abc"), min_size=1, max_size=5).map(".".join))
def test_intersection_matches_common_subjects(one: str, other: str, subject: str) -> None:
    both = intersection(one, other)
    assert (matches(one, subject) and matches(other, subject)) == (both is not None and matches(both, subject))


def test_import_must_use_each_wildcard_once() -> None:
    assert number_wildcards("x.*.b.*.>") == "x.$1.b.$2.>"
    assert local_filter("x.$2.{{wildcard(1)}}.$x.>") == "x.*.*.$x.>"
    assert find_import_error(subject="a.*.*", to="b.$2.{{wildcard(1)}}") is None
    for to in ("b.$1", "b.$1.$1", "b.$1.$2.$2", "b.{{partition(3,1)}}.$2", "b.$3.$1"):
        assert find_import_error(subject="a.*.*", to=to) is not None
    assert find_import_error(subject="a.$1.*", to="b.$1") == "invalid subject"
    assert find_import_error(subject="$SYS.*", to="b.$1") is None


NAMES = ("A", "B", "C")


def services(edges: list[tuple[str, str, str, str]]) -> list[AccountOptions]:
    """Build accounts that export everything, with imports given as `(importer, exporter, subject, to)`."""
    return [
        AccountOptions(
            name=name,
            service_exports=(ServiceExport(subject=">"),),
            service_imports=tuple(
                ServiceImport(account=exporter, subject=subject, to=to)
                for importer, exporter, subject, to in edges
                if importer == name
            ),
        )
        for name in NAMES
    ]


@pytest.mark.parametrize(
    "edges",
    [
        [("A", "B", "b", "a"), ("B", "A", "a", "b")],
        [("A", "B", "b.*", "a.$1"), ("B", "C", "c.$1", "b.*"), ("C", "A", "a.x", "c.>")],
        [("A", "A", "a", "a")],
        # The subject grows on each pass.
        [("A", "B", "b.>", "a.>"), ("B", "A", "a.z.>", "b.>")],
        [("A", "B", ">", ">"), ("B", "C", ">", ">"), ("C", "A", ">", ">")],
    ],
)
def test_import_closing_cycle_is_rejected(edges: list[tuple[str, str, str, str]]) -> None:
    errors = list(find_import_export_errors(services(edges)))
    assert len(errors) == 1
    assert errors[0].endswith(": import forms a cycle")
    for left_out in range(len(edges)):
        assert not list(find_import_export_errors(services(edges[:left_out] + edges[left_out + 1 :])))


def test_mutual_imports_without_loop_are_allowed() -> None:
    assert not list(find_import_export_errors(services([("A", "B", "x", "foo"), ("B", "A", "y", "x")])))
    assert not list(find_import_export_errors(services([("A", "B", "b.>", "a.>"), ("B", "A", "a.>", "c.>")])))


def test_cycle_search_terminates() -> None:
    ladder = [
        (a, b, f"{n + 1}.>", f"{n}.>") for n in range(30) for a, b in (("A", "B"), ("B", "A"), ("A", "C"), ("C", "A"))
    ]
    errors = list(find_import_export_errors(services(ladder)))
    assert all("cycle" in error or "chains" in error for error in errors)


LITERALS = st.lists(st.sampled_from("ab"), min_size=1, max_size=3).map(".".join)
EDGES = st.lists(
    st.tuples(st.sampled_from(NAMES), st.sampled_from(NAMES), LITERALS, PATTERNS),
    min_size=1,
    max_size=5,
    unique_by=lambda edge: (edge[0], edge[1], edge[3]),
)


@given(EDGES, st.sampled_from(NAMES), LITERALS)
def test_accepted_imports_never_loop(edges: list[tuple[str, str, str, str]], account: str, subject: str) -> None:
    accounts = services(edges)
    if list(find_import_export_errors(accounts)):
        return
    pending, hops = [(account, subject)], 0
    while pending:
        current, published = pending.pop()
        for importer, exporter, remote, to in edges:
            if importer == current and matches(to, published):
                hops += 1
                pending.append((exporter, remote))
        assert hops <= 2 ** len(edges)


@pytest.mark.parametrize(("length", "error"), [(CHAIN_MAX, "a cycle"), (CHAIN_MAX + 1, "too many chains")])
def test_long_ring_is_rejected(length: int, error: str) -> None:
    errors = list(
        find_import_export_errors(services([("A", "A", f"{(n + 1) % length}", f"{n}") for n in range(length)]))
    )
    assert errors == [f'Error adding service import "0": import forms {error}']


@given(st.lists(st.tuples(st.sampled_from("AB"), st.sampled_from("AB"), PATTERNS, st.sampled_from(["", "a.", "b."]))))
def test_stream_cycles_agree_with_pairwise_comparison(edges: list[tuple[str, str, str, str]]) -> None:
    imports = {
        name: tuple(
            StreamImport(account=exporter, subject=subject, to=prefix + subject)
            for importer, exporter, subject, prefix in edges
            if importer == name
        )
        for name in "AB"
    }
    accepted, expected = dict[str, list[StreamImport]](A=[], B=[]), []
    for name, new in ((owner, imported) for owner in imports for imported in imports[owner]):
        returning = (old for old in accepted[new.account] if old.account == name)
        if any(overlap(old.to, new.subject) and overlap(new.to, old.subject) for old in returning):
            expected.append(f'Error adding stream import "{new.subject}": import forms a cycle')
        elif any((old.account, old.subject) == (new.account, new.subject) for old in accepted[name]):
            expected.append(f'Error adding stream import "{new.subject}": stream import already exists')
        else:
            accepted[name].append(new)
    exports = (StreamExport(subject=">"),)
    accounts = [AccountOptions(name=name, stream_exports=exports, stream_imports=imports[name]) for name in imports]
    assert list(find_import_export_errors(accounts)) == expected
