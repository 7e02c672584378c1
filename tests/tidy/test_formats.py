"""Only loading and replay know the rules of the formats that a node converts (docs/formats.md)."""

from __future__ import annotations

import re
from typing import Final

from services.shared.telemetry.release import STORE_FORMAT_MIN
from services.shared.wire import stored_formats
from tests.tidy.repository import forbid, paths, text

REPLAYING_MODULES: Final = (
    "services/shared/wire/stored_formats.py",
    "services/jetstream_node/meta/state_machine.py",
    "services/jetstream_node/storage/key_files.py",
)


def test_control_plane_has_no_gate_for_a_converted_format() -> None:
    formats = {name: value for name, value in vars(stored_formats).items() if name.endswith("_FORMAT")}
    earlier = {name for name, value in formats.items() if value <= STORE_FORMAT_MIN}
    assert earlier
    violations = {}
    for path in paths("services", suffix=".py"):
        used = earlier.intersection(re.findall(r"\w+_FORMAT\b", text(path)))
        if used and path not in REPLAYING_MODULES:
            violations[path] = f"uses {', '.join(sorted(used))}, but every store has reached that format"
    forbid(violations)


def test_only_the_state_machine_of_a_stream_knows_the_rules() -> None:
    """It takes them from the entry or checkpoint at hand. The worker, which decides what is written, must not."""
    rule_or_earlier_format = re.compile(r"\bformats::\{?[\w, ]*\bRule\b|\bFormat::V(?!12\b)\d")
    sources = paths("engine/jetstream", "engine/driver", "engine/py", suffix=".rs")
    forbid({path: found[0] for path in sources if (found := rule_or_earlier_format.search(text(path)))})
