"""Only loading and replay know the rules of the formats that a node converts (docs/formats.md)."""

from __future__ import annotations

import re
from typing import Final

from natsfleet.shared.telemetry.release import STORE_FORMAT_MIN
from natsfleet.shared.wire import stored_formats
from tests.tidy.repository import forbid, paths, text

REPLAYING_MODULES: Final = (
    "services/shared/wire/stored_formats.py",
    "services/jetstream_node/meta/state_machine.py",
    "services/jetstream_node/storage/key_files.py",
)
STREAMS: Final = "engine/streams/src"
APPLYING_MODULES: Final = {
    "api": "context",
    "consumer": "key_order mod progress registry start state",
    "dead_letters": "mod",
    "encoding": "headers",
    "publish": "admission atomic_batch fast_batch ingest mod reads validation",
    "retention": "expiry limits policy removals",
    "sourcing": "mod progress unchecked",
    "stream": "apply checkpoint clock commands consumer_commands",
}
"""The modules of each folder that load a checkpoint or apply an entry."""
UNCONVERTED_MODULES: Final = {"stream": "early_commands loss replay"}
"""These can run between the loading of a stream and the entry that converts it."""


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


def test_control_plane_compares_formats_by_name() -> None:
    """A number would hide a gate from the test above."""
    comparison = re.compile(r"\w*(?:store|marked|staging)_format\w* *[<>=!]=? *[1-9]\d*")
    sources = [path for path in paths("services", suffix=".py") if path not in REPLAYING_MODULES]
    forbid({path: found[0] for path in sources if (found := comparison.search(text(path)))})


def test_only_loading_and_replay_consult_the_rules_of_converted_formats() -> None:
    """Every stream that a node writes follows these rules, so new code has no reason to ask."""
    declared = re.findall(r"const (\w+): Self = Self \{ since: (\d+) \}", text(f"{STREAMS}/formats.rs"))
    earlier = {name for name, since in declared if int(since) <= STORE_FORMAT_MIN}
    assert earlier
    allowed = set()
    for folder, modules in (*APPLYING_MODULES.items(), *UNCONVERTED_MODULES.items()):
        allowed.update(f"{STREAMS}/{folder}/{module}.rs" for module in modules.split())
    violations = {}
    for path in paths(STREAMS, suffix=".rs"):
        used = earlier.intersection(re.findall(r"\bRule::(\w+)", text(path)))
        if used and path not in allowed and "/tests" not in path:
            violations[path] = f"asks for {', '.join(sorted(used))}; list it here only if it loads or replays"
    forbid(violations)


def test_only_the_state_machine_of_a_stream_knows_the_rules() -> None:
    """It takes them from the entry or checkpoint at hand. The worker, which decides what is written, must not."""
    earlier = "|".join(str(version) for version in range(1, STORE_FORMAT_MIN))
    rule_or_earlier_format = re.compile(rf"\bformats::\{{?[\w, ]*\bRule\b|\bFormat::V(?:{earlier})\b")
    sources = paths("engine/jetstream", "engine/driver", "engine/py", suffix=".rs")
    forbid({path: found[0] for path in sources if (found := rule_or_earlier_format.search(text(path)))})
