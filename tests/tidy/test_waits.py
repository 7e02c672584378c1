"""Check that no wait gets a duration that a pause of the process can make negative. trio rejects such a duration."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Set
from typing import Final

import pytest

from tests.tidy.repository import forbid, paths, text, tree

CLOCK: Final = re.compile(r"(^|_)(current_time|(monotonic|time|perf_counter|now|wall|clock)(_[nm]?s)?)$")
WAIT: Final = re.compile(r"sleep|move_on_after|fail_after|timeout|settimeout|poll|select|wait|call_later")
WAITING_FILE: Final = re.compile(r"import (trio|asyncio|time|select)|await ")
DURATION_KEYWORD: Final = re.compile(r"timeout|delay|relative_deadline")


def _name(call: ast.Call) -> str:
    return getattr(call.func, "attr", "") or getattr(call.func, "id", "")


def _reads_clock(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and CLOCK.search(_name(node)) is not None


def _may_be_negative(node: ast.AST, *, readings: Set[str], durations: Set[str]) -> bool:
    """Return whether the expression subtracts a reading of a clock, other than inside `max`."""
    match node:
        case ast.Call(func=ast.Name("max")):
            return False
        case ast.Name(name):
            return name in durations
        case ast.BinOp(op=ast.Sub(), right=right) if _reads_clock(right) or ast.unparse(right) in readings:
            return True
    return any(_may_be_negative(each, readings=readings, durations=durations) for each in ast.iter_child_nodes(node))


def _list_assignments(function: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    for node in ast.walk(function):
        match node:
            case ast.Assign([ast.Name(name)], value):
                yield name, value
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                yield from zip(map(ast.unparse, targets), values, strict=False)


def _find_negative_waits(module: ast.Module) -> Iterator[int]:
    for function in (node for node in ast.walk(module) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)):
        readings, durations = set[str](), set[str]()
        for name, value in _list_assignments(function):
            if _reads_clock(value):
                readings.add(name)
            elif _may_be_negative(value, readings=readings, durations=durations):
                durations.add(name)
        for call in (node for node in ast.walk(function) if isinstance(node, ast.Call)):
            given = [each.value for each in call.keywords if DURATION_KEYWORD.match(each.arg or "")]
            given += call.args if WAIT.fullmatch(_name(call)) else []
            if any(_may_be_negative(each, readings=readings, durations=durations) for each in given):
                yield call.lineno


def test_waits_take_deadlines() -> None:
    candidates = [path for path in paths("services", suffix=".py") if WAITING_FILE.search(text(path))]
    found = {path: sorted(set(_find_negative_waits(tree(path)))) for path in candidates if " - " in text(path)}
    advice = "pass a deadline, or limit the duration with `max` if the call takes none"
    forbid({path: f"lines {lines}: {advice}" for path, lines in found.items() if lines})


@pytest.mark.parametrize(
    ("body", "is_found"),
    [
        ("changed(timeout_s=tick - trio.current_time())", True),
        ("left_s = (due_ns - time.monotonic_ns()) / 1e9; trio.sleep(min(left_s, 1))", True),
        ("now = loop.time(); asyncio.timeout(due - now)", True),
        ("link.settimeout(max(due - time.monotonic(), 0.001))", False),
        ("trio.sleep_until(due)", False),
    ],
)
def test_rule_finds_computed_durations(body: str, is_found: bool) -> None:
    assert any(_find_negative_waits(ast.parse(f"def wait(): {body}"))) == is_found
