"""Check that the page of guarantees and the table of MQTT statements name the tests correctly."""

from __future__ import annotations

import re
from typing import Final

from tests.tidy.repository import paths, text

PAGE: Final = text("docs/guarantees.md")
ROWS: Final = [line.split("|")[1:-1] for line in PAGE.splitlines() if line.startswith("| ") and "| Name |" not in line]


def list_tests() -> set[str]:
    python = "".join(map(text, paths("tests", suffix=".py")))
    rust = "".join(map(text, paths("engine", suffix=".rs")))
    return {*re.findall(r"def (test_\w+)\(", python), *re.findall(r"#\[test\]\s+fn (\w+)\(", rust)}


def test_every_guarantee_names_tests_that_exist() -> None:
    tests = list_tests()
    for name, _, cited in ROWS:
        names = set(re.findall(r"`(\w+)`", cited))
        assert names, f"{name.strip()} names no test"
        assert names <= tests, f"{name.strip()} names unknown tests: {sorted(names - tests)}"


def test_every_mqtt_statement_names_tests_that_exist() -> None:
    cited = set(re.findall(r"`(test_\w+)`", text("tests/mqtt-statements.md")))
    assert cited and not cited - list_tests()


def test_every_numbered_test_has_its_guarantee() -> None:
    numbered = {f"J{match[1]}" for name in list_tests() if (match := re.match(r"test_j(\d+)_", name))}
    stated = {match[1] for row in ROWS if (match := re.match(r" (J\d+): ", row[0]))}
    assert numbered == stated
