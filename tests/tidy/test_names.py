"""Naming rules: unit tests mirror the source tree, and no two test modules share an import name."""

from __future__ import annotations

from pathlib import PurePosixPath

from tests.tidy.repository import ROOT, forbid, paths


def test_unit_tests_mirror_source_tree() -> None:
    directories = {
        path: PurePosixPath(path).relative_to("tests/unit").parent for path in paths("tests/unit", suffix=".py")
    }
    forbid(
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
        {same[0]: f"has the same name as {', '.join(same[1:])}" for same in paths_by_name.values() if len(same) > 1},
    )
