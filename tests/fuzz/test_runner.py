"""The fuzzer reports every kind of finding, with a case number that reproduces it."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import pytest

from tests.fuzz import runner
from tests.fuzz.runner import FindingError, Parser, Run, TooSlowError
from tests.fuzz.targets import TARGETS, open_target


def refuse(data: object) -> object:
    raise ValueError


def spin(data: object) -> object:
    return all(number for number in itertools.count(1))


@pytest.mark.parametrize(
    ("parse", "use", "cause"),
    [(lambda data: {}[data], repr, KeyError), (bytes, refuse, ValueError), (spin, repr, TooSlowError)],
    ids=["unhandled error", "error in the next step", "endless loop"],
)
def test_finding_names_its_case(
    parse: Callable[[bytes], object], use: Callable[[object], object], cause: type, monkeypatch: pytest.MonkeyPatch
) -> None:
    if cause is TooSlowError:
        monkeypatch.setattr(runner, "CASE_CPU_S_MAX", 0.01)
    parser = Parser(name="p", seeds=[b"a"], parse=parse, errors=(ValueError,), use=use)
    with pytest.raises(FindingError, match=r"python -m tests\.fuzz t --parser p --seed 7 --case 3\n") as raised:
        Run(parser, target="t", seed=7, first_case=3).step()
    assert isinstance(raised.value.__cause__, cause)


def test_inputs_depend_only_on_seed_and_case() -> None:
    def build_inputs(seed: int) -> list[bytes]:
        with open_target(*TARGETS) as parsers:
            return [parser.build_input(seed=seed, case=case) for parser in parsers for case in range(3)]

    assert build_inputs(1) == build_inputs(1) != build_inputs(2)
