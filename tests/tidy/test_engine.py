"""Check that the engine's sans-IO crates contain no I/O, panics or unsafe code, and that no crate has import cycles.

Clippy enforces safety comments elsewhere.
"""

from __future__ import annotations

import re
from graphlib import TopologicalSorter
from typing import Final

import pytest

from tests.tidy.repository import forbid, paths, text, without_rust_tests

TEST_MODULES: Final = {
    f"engine/core/src/{name}.rs" for name in re.findall(r"#\[cfg\(test\)\]\nmod (\w+);", text("engine/core/src/lib.rs"))
}
CORE: Final = [
    path
    for path in paths("engine/core/src", suffix=".rs")
    if not path.endswith("/tests.rs") and path not in TEST_MODULES
]
STREAMS: Final = [
    path
    for path in paths("engine/streams/src", suffix=".rs")
    if "/tests/" not in path and not path.endswith("/tests.rs")
]
"""Subject to the same rules as the core."""
SIMULATION: Final = [path for path in paths("engine/sim/src", suffix=".rs") if not path.endswith("/main.rs")]
"""Must be deterministic for a given seed. Only `main.rs` may read the clock and the arguments."""
SIDE_EFFECTS: Final = re.compile(
    r"\bstd::(?:net|thread|fs|env|process|os)\b|\b(?:Instant|SystemTime)::now\b|\bthread_rng\b|\bpyo3\b|\blibc::"
)
PANICS: Final = re.compile(r"\.(?:unwrap|expect)\(|\b(?:panic|unreachable)!\(")


def read_code(path: str) -> str:
    """Return a file's source without tests and comments."""
    return re.sub(r"//[^\n]*", "", without_rust_tests(text(path)))


def find_matches(pattern: re.Pattern[str], files: list[str]) -> dict[str, str]:
    """Return the matches of `pattern` in each file's code."""
    matches = {path: sorted({match[0] for match in pattern.finditer(read_code(path))}) for path in files}
    return {path: ", ".join(hits) for path, hits in matches.items() if hits}


def test_core_and_simulation_forbid_unsafe_code() -> None:
    for path in ("engine/core/src/lib.rs", "engine/sim/src/lib.rs"):
        assert "#![forbid(unsafe_code)]" in text(path), path


def test_core_and_simulation_are_sans_io() -> None:
    forbid(find_matches(SIDE_EFFECTS, [*CORE, *STREAMS, *SIMULATION]))


def test_core_has_no_unwrap_or_panic() -> None:
    forbid(find_matches(PANICS, [*CORE, *STREAMS]))


def imported_modules(source: str, *, depth: int) -> set[str]:
    """Return the top-level names of its own crate that a module `depth` levels below the root refers to."""
    root = rf"(?:crate::|(?:super::){{{depth}}})"
    groups = [re.sub(r"::(?:\w+|\{[^{}]*\})", "", group) for group in re.findall(root + r"\{([^;]*)\};", source)]
    return {*re.findall(root + r"(\w+)", source), *re.findall(r"\w+", " ".join(groups))}


def test_imports_are_found_in_every_form() -> None:
    source = "use crate::{a::{X, Y}, b}; use super::super::c::Z; use super::sibling; crate::d::call();"
    assert imported_modules(source, depth=2) == {"a", "b", "c", "d"}


@pytest.mark.parametrize("crate", ["core", "streams", "driver", "jetstream"])
def test_top_level_modules_have_no_import_cycle(crate: str) -> None:
    imports: dict[str, set[str]] = {}
    for path in paths(f"engine/{crate}/src", suffix=".rs"):
        module = path.removesuffix(".rs").removesuffix("/mod").split("/")[3:]
        if "tests" not in module:
            imports.setdefault(module[0], set()).update(
                imported_modules(read_code(path), depth=len(module)) - {module[0]}
            )
    assert set().union(*imports.values()) <= imports.keys(), "a re-export of lib.rs would hide a cycle"
    TopologicalSorter(imports).prepare()  # Raises CycleError.
