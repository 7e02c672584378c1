"""The checklist itself: every line that has to be tested has a test that says so."""

from __future__ import annotations

import re
from pathlib import Path

HERE = Path(__file__).parent
CLUSTER = HERE.parent / "cluster"
CLIENT_LINES = range(1, 70)
ROUTE_LINES = range(70, 100)
GATEWAY_LINES = range(100, 115)
LEAF_LINES = range(115, 134)
WEBSOCKET_LINES = range(134, 144)
JETSTREAM_LINES = range(1, 251)
"""The reference for streams has a checklist of its own."""

BETWEEN_SERVERS = {*range(72, 86), 87, *range(88, 97), 98, 99, *GATEWAY_LINES, *LEAF_LINES}
"""Lines that hold between two servers. They are tested with ours and real ones at either end, in `tests/cluster`.

The others are about what a server would not do: introduce itself wrongly (70, 71) or in the shortest way (97), or say what
comes about in a moment that cannot be waited for (86). What a server would not do to another cluster or to a hub, a wire
between them does in its name (`tests/kit/wiretap.py`).
"""


def lines_with_a_test(*folders: Path) -> dict[int, list[str]]:
    """The checklist numbers that docstrings in these folders name, each with its tests."""
    lines: dict[int, list[str]] = {}
    for path in (path for folder in folders for path in sorted(folder.glob("test_*.py"))):
        for name, numbers in _NAMED.findall(path.read_text()):
            for number in numbers.split(","):
                lines.setdefault(int(number), []).append(f"{path.parent.name}/{path.stem}::{name}")
    return lines


_NAMED_OF_STREAMS = re.compile(r"JetStream checklist (\d+(?:, \d+)*)")
_NAMED = re.compile(r'def (test_\w+)\([^"]*?-> None:\n    """Checklist (\d[\d, ]*)[.:]')


def test_every_line_about_what_is_there_has_a_test() -> None:
    missing = set(range(1, 144)) - lines_with_a_test(HERE, CLUSTER).keys()
    assert not missing, f"no test names these lines of the checklist: {sorted(missing)}"


def test_lines_about_two_servers_are_tested_with_two_servers() -> None:
    missing = BETWEEN_SERVERS - lines_with_a_test(CLUSTER).keys()
    assert not missing, f"no test of {CLUSTER.name} names these lines of the checklist: {sorted(missing)}"


def test_every_line_about_streams_has_a_test() -> None:
    """Most are rows of `spec/jetstream`, which both servers answer; their headings name the lines."""
    tests = HERE.parent
    sources = [*tests.glob("*/test_*.py"), *(tests.parent / "spec" / "jetstream").glob("*.txt")]
    named = {
        int(number)
        for source in sources
        for numbers in _NAMED_OF_STREAMS.findall(source.read_text(encoding="utf-8"))
        for number in numbers.split(",")
    }
    missing = set(JETSTREAM_LINES) - named
    assert not missing, f"no test names these lines of the checklist for streams: {sorted(missing)}"
