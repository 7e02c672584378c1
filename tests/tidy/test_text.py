"""Checks for forbidden and required text across the repository."""

from __future__ import annotations

import ast
import re
from typing import Final

from tests.tidy.repository import files, forbid, paths, text, tree

TEXT_SUFFIXES: Final = (".py", ".pyi", ".rs", ".toml", ".md", ".txt", ".conf", ".service", ".yml", ".lock")
UNFINISHED: Final = re.compile(
    r"\b(?:TO" r"DO|FIX" r"ME|XX" r"X|HA" r"CK)\b|NotImplemented" r"Error|\b(?:todo|unimplemented)!"
)
LOCAL_PATH: Final = re.compile(r"(?<![\w.~*-])/(?:home|Users|root)/")
"""A path in a home directory, which exists only on the machine that wrote it."""


def list_text_files() -> list[str]:
    without_suffix = [path for path in files() if "." not in path.rpartition("/")[2]]
    return [path for path in files() if path.endswith(TEXT_SUFFIXES)] + without_suffix


def find_matches(pattern: re.Pattern[str]) -> dict[str, str]:
    """Return the first match in each file."""
    matches = {}
    for path in list_text_files():
        match = pattern.search(text(path))
        if match is not None:
            line = text(path).count("\n", 0, match.start()) + 1
            matches[path] = f"line {line}: {match[0]!r}"
    return matches


def test_no_unfinished_work_markers() -> None:
    forbid(find_matches(UNFINISHED))


def test_no_machine_specific_paths() -> None:
    forbid(find_matches(LOCAL_PATH))


def test_every_text_file_ends_with_one_newline() -> None:
    forbid(
        {
            path: "must end with exactly one newline"
            for path in list_text_files()
            # The fuzz corpus is raw input and must not be modified.
            if not path.startswith("engine/fuzz/corpus/")
            if text(path) and (not text(path).endswith("\n") or text(path).endswith("\n\n"))
        },
    )


def test_every_module_has_a_docstring() -> None:
    undocumented = [
        path
        for path in paths("services", "bench", "spec", "tests", suffix=".py")
        if text(path) and not ast.get_docstring(tree(path))
    ]
    rust = [path for path in paths("engine", "bench", suffix=".rs") if not text(path).startswith("//! ")]
    forbid(dict.fromkeys([*undocumented, *rust], "has no module documentation"))


def test_every_spec_file_is_used() -> None:
    """A file counts as used if code names it or reads its whole directory."""
    sources = [*paths("services", "tests", "bench", "spec", suffix=".py"), *paths("engine", suffix=".rs")]
    everything = "".join(text(path) for path in sources)
    named = set(re.findall(r'["/]([^"/.]+)(?:\.\w+)?(?=")', everything))
    unused = {}
    for path in files():
        directory, _, name = path.rpartition("/")
        if not path.startswith("spec/") or path.endswith((".py", ".md")):
            continue
        if name.partition(".")[0] in named:
            continue
        reads_directory = re.search(rf'"{directory.removeprefix("spec/")}"|{re.escape(directory)}\b', everything)
        if not (directory.count("/") and reads_directory and "glob(" in everything):
            unused[path] = "is unused"
    forbid(unused)
