"""Naming rules: no generic module or class names, and unit tests mirror the source tree."""

from __future__ import annotations

import ast
import re
from pathlib import PurePosixPath
from typing import Final

from tests.tidy.repository import ROOT, forbid, paths, tree

GENERIC_NAMES: Final = frozenset(
    {"util", "utils", "utility", "utilities", "helper", "helpers", "common", "manager", "misc", "stuff"}
)


def test_no_generic_module_names() -> None:
    sources = [*paths("services", "tests", "bench", "spec", suffix=".py"), *paths("engine", "bench", suffix=".rs")]
    named = {path: GENERIC_NAMES & set(re.split(r"[/_.]", path)) for path in sources}
    forbid("names", {path: f"is called {', '.join(sorted(words))}" for path, words in named.items() if words})


def test_no_generic_class_names() -> None:
    classes = {
        path: [node.name for node in ast.walk(tree(path)) if isinstance(node, ast.ClassDef)]
        for path in paths("services", "bench", suffix=".py")
    }
    words = {path: [name for name in names if GENERIC_NAMES & set(_words(name))] for path, names in classes.items()}
    forbid("names", {path: f"has {', '.join(names)}" for path, names in words.items() if names})


def _words(name: str) -> list[str]:
    return [word.lower() for word in re.findall(r"[A-Z]+(?![a-z])|[A-Z][a-z0-9]*", name)]


def test_unit_tests_mirror_source_tree() -> None:
    directories = {
        path: PurePosixPath(path).relative_to("tests/unit").parent for path in paths("tests/unit", suffix=".py")
    }
    forbid(
        "mirror",
        {
            path: f"is in {directory}, which has no matching source directory"
            for path, directory in directories.items()
            if not (ROOT / "services" / directory).is_dir() and not (ROOT / directory).is_dir()
        },
    )


def test_module_names_outside_packages_are_unique() -> None:
    """Two files with the same name would be imported as one module, which aborts pytest collection."""
    paths_by_name: dict[str, list[str]] = {}
    for path in paths("tests", suffix=".py"):
        if not (ROOT / path).with_name("__init__.py").exists():
            paths_by_name.setdefault(PurePosixPath(path).name, []).append(path)
    forbid(
        "names",
        {same[0]: f"has the same name as {', '.join(same[1:])}" for same in paths_by_name.values() if len(same) > 1},
    )
