"""Source tree access and rule exemptions for the repository lint tests.

Each rule collects its violations by path and passes them to `forbid`. A violation is allowed if `exemptions.toml` lists
it with a date and a reason. Unused exemptions fail the test, so the list cannot go stale.
"""

from __future__ import annotations

import ast
import datetime
import re
import subprocess
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
EXEMPTIONS: Final = Path(__file__).with_name("exemptions.toml")


@dataclass(frozen=True, slots=True, kw_only=True)
class Exemption:
    """Allows one path to violate one rule."""

    rule: str
    path: str
    since: datetime.date
    reason: str


@cache
def exemptions() -> tuple[Exemption, ...]:
    """Return all entries in `exemptions.toml`."""
    return tuple(Exemption(**row) for row in tomllib.loads(EXEMPTIONS.read_text(encoding="utf-8"))["exemption"])


def forbid(rule: str, violations: Mapping[str, str]) -> None:
    """Fail if any of `violations` (path to description) is not exempt, or if an exemption for this rule is unused."""
    exempted = {entry.path for entry in exemptions() if entry.rule == rule}
    failures = [f"{path}: {problem}" for path, problem in sorted(violations.items()) if path not in exempted]
    stale = [
        f"{path}: no longer breaks the rule {rule!r}; remove it from {EXEMPTIONS.name}"
        for path in sorted(exempted - violations.keys())
    ]
    assert not failures and not stale, "\n" + "\n".join(failures + stale)


@cache
def files() -> tuple[str, ...]:
    """Return the relative paths of all tracked files and all untracked files that are not ignored."""
    listed = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    return tuple(sorted(path for path in set(listed.stdout.split("\0")) if path and (ROOT / path).is_file()))


def paths(*directories: str, suffix: str) -> list[str]:
    """Return the files under these directories whose names end in `suffix`."""
    return [path for path in files() if path.endswith(suffix) and path.startswith(tuple(f"{f}/" for f in directories))]


@cache
def text(path: str) -> str:
    """Return a file's contents, replacing invalid UTF-8."""
    return (ROOT / path).read_text(encoding="utf-8", errors="replace")


@cache
def tree(path: str) -> ast.Module:
    """Parse a Python file."""
    return ast.parse(text(path), filename=path)


def imports(path: str) -> Iterator[tuple[str, int]]:
    """Yield (module, line) for every import in a file. `from a import b` yields both `a` and `a.b`."""
    for node in ast.walk(tree(path)):
        if isinstance(node, ast.Import):
            yield from ((alias.name, node.lineno) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            yield node.module, node.lineno
            yield from ((f"{node.module}.{alias.name}", node.lineno) for alias in node.names)


def module_name(path: str) -> str:
    """Convert a path such as `services/router/app.py` to its module name."""
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def without_rust_tests(source: str) -> str:
    """Return the Rust source that precedes its inline `#[cfg(test)]` module."""
    return re.split(r"\n#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{", source)[0]
