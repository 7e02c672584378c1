"""Source tree access for the repository rules. Each collects its violations by path and passes them to `forbid`."""

from __future__ import annotations

import ast
import re
import subprocess
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]


def forbid(violations: Mapping[str, str]) -> None:
    """Fail if there are `violations`, which map a path to a description."""
    assert not violations, "".join(f"\n{path}: {problem}" for path, problem in sorted(violations.items()))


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


@cache
def nodes(path: str) -> list[ast.AST]:
    """Return all nodes of a Python file."""
    return list(ast.walk(tree(path)))


def imports(path: str) -> Iterator[tuple[str, int]]:
    """Yield (module, line) for every import in a file. `from a import b` yields both `a` and `a.b`."""
    for node in nodes(path):
        if isinstance(node, ast.Import):
            yield from ((alias.name, node.lineno) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            yield node.module, node.lineno
            yield from ((f"{node.module}.{alias.name}", node.lineno) for alias in node.names)


def module_name(path: str) -> str:
    """Convert a path such as `services/router/app.py` to its module name."""
    importable = re.sub("^services/", "natsfleet/", path)
    return importable.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def without_rust_tests(source: str) -> str:
    """Return the Rust source that precedes its inline `#[cfg(test)]` module."""
    return re.split(r"\n#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{", source)[0]
