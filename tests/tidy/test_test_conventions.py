"""Check that no test is skipped or sleeps instead of waiting for a condition."""

from __future__ import annotations

import ast
import re
from typing import Final

from tests.tidy.repository import forbid, nodes, paths, text

SKIP_MARKERS: Final = frozenset({"skip", "skipif", "xfail", "importorskip"})
PYTHON_TESTS: Final = paths("tests", suffix=".py")
RUST_SOURCES: Final = paths("engine", "bench", suffix=".rs")


def _uses(path: str, names: frozenset[str], *, modules: frozenset[str]) -> list[str]:
    return [
        f"{ast.unparse(node)} (line {node.lineno})"
        for node in nodes(path)
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load) and node.attr in names
        if ast.unparse(node.value).split(".")[0] in modules
    ]


def test_no_test_is_skipped_or_expected_to_fail() -> None:
    python = {path: _uses(path, SKIP_MARKERS, modules=frozenset({"pytest", "unittest"})) for path in PYTHON_TESTS}
    rust = {path: re.findall(r"#\[ignore[^\]]*\]", text(path)) for path in RUST_SOURCES}
    forbid({path: ", ".join(uses) for path, uses in {**python, **rust}.items() if uses})


def test_only_the_kit_sleeps() -> None:
    """A test waits for a condition with `eventually`, and pauses on purpose with `pace`."""
    sleeps, modules = frozenset({"sleep", "sleep_until"}), frozenset({"time", "trio", "asyncio"})
    python = {path: _uses(path, sleeps, modules=modules) for path in PYTHON_TESTS if path != "tests/kit/eventually.py"}
    rust = {path: re.findall(r"thread::sleep\([^\n]*", text(path)) for path in paths("engine", suffix=".rs")}
    forbid({path: ", ".join(uses) for path, uses in {**python, **rust}.items() if uses})
