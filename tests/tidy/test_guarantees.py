"""Check that the tables of guarantees and of MQTT statements name the tests correctly."""

from __future__ import annotations

import re
from typing import Final

from tests.tidy.repository import paths, text

PAGES: Final = ("docs/concepts/guarantees-in-detail.md", "docs/concepts/clocks.md")
TABLE: Final = text("tests/README.md").partition("\n## The tests of the guarantees\n")[2].partition("\n## ")[0]
ROWS: Final = re.findall(r"^\| (?!Guarantee )(.+?) \| (J\d+)? ?\| (.*) \|$", TABLE, re.MULTILINE)
"""The name, the label and the tests of each guarantee."""


def list_tests() -> set[str]:
    python = "".join(map(text, paths("tests", suffix=".py")))
    rust = "".join(map(text, paths("engine", suffix=".rs")))
    return {*re.findall(r"def (test_\w+)\(", python), *re.findall(r"#\[test\]\s+fn (\w+)\(", rust)}


def test_every_guarantee_has_a_row() -> None:
    stated = [name for page in PAGES for name in re.findall(r"^- \*\*(.+?)\.\*\*", text(page), re.MULTILINE)]
    assert stated
    assert sorted(stated) == sorted(name for name, _, _ in ROWS)


def test_every_guarantee_names_tests_that_exist() -> None:
    tests = list_tests()
    for name, _, cited in ROWS:
        names = set(re.findall(r"`(\w+)`", cited))
        assert names, f"{name} names no test"
        assert names <= tests, f"{name} names unknown tests: {sorted(names - tests)}"


def test_every_mqtt_statement_names_tests_that_exist() -> None:
    cited = set(re.findall(r"`(test_\w+)`", text("tests/mqtt-statements.md")))
    assert cited and not cited - list_tests()


def test_every_numbered_test_has_its_guarantee() -> None:
    numbered = {f"J{match[1]}" for name in list_tests() if (match := re.match(r"test_j(\d+)_", name))}
    stated = {label for _, label, _ in ROWS if label}
    assert numbered == stated
