"""A short, seeded run of every fuzz target."""

from __future__ import annotations

import pytest

from tests.fuzz.runner import Run
from tests.fuzz.targets import TARGETS, open_target


@pytest.mark.parametrize("target", TARGETS)
def test_target_has_no_finding(target: str) -> None:
    with open_target(target) as parsers:
        for parser in parsers:
            run = Run(parser, target=target, seed=1)
            run.check_seeds()
            for _ in range(parser.gate_cases):
                run.step()
            assert run.accepted, f"no mutation reaches the step after {parser.name}"
