"""Check that docs/dependencies.md lists exactly the project's dependencies, each with a reason."""

from __future__ import annotations

import re
import tomllib
from typing import Any

from tests.tidy.repository import paths, text


def python_dependencies() -> set[str]:
    """Return the dependencies in pyproject.toml, including build and test tools."""
    manifest = tomllib.loads(text("pyproject.toml"))
    project = manifest["project"]
    requirements = [
        *project["dependencies"],
        *project["optional-dependencies"]["dev"],
        *manifest["build-system"]["requires"],
    ]
    return {_name(requirement) for requirement in requirements}


def rust_dependencies() -> set[str]:
    """Return the external dependencies of the workspace's crates."""
    names: set[str] = set()
    for path in paths("engine", "bench", suffix="Cargo.toml"):
        manifest: dict[str, Any] = tomllib.loads(text(path))
        tables = [manifest, manifest.get("workspace", {}), *manifest.get("target", {}).values()]
        for table in tables:
            for kind in ("dependencies", "dev-dependencies", "build-dependencies"):
                names |= {name for name in table.get(kind, {}) if not name.startswith("natsfleet-")}
    return names


def documented(heading: str) -> set[str]:
    """Return the dependencies listed under a heading in docs/dependencies.md."""
    section = text("docs/dependencies.md").partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `([^`]+)` \| \S.{15,}", section, re.MULTILINE)
    assert len(set(rows)) == len(rows), f"{heading}: a dependency is listed twice"
    return set(rows)


def _name(requirement: str) -> str:
    return re.split(r"[<>=!~\[; ]", requirement)[0]


def test_every_python_dependency_has_a_reason() -> None:
    assert documented("Python") == python_dependencies()


def test_every_rust_dependency_has_a_reason() -> None:
    assert documented("Rust") == rust_dependencies()


def test_python_dependencies_are_pinned() -> None:
    locked = [line for line in text("requirements.lock").splitlines() if line and not line.startswith("#")]
    unpinned = [line for line in locked if not re.fullmatch(r"[A-Za-z0-9._-]+==[0-9][A-Za-z0-9.!+]*", line)]
    assert not unpinned, f"not pinned: {unpinned}"
    names = {_name(line).lower().replace("_", "-") for line in locked}
    assert {name.lower().replace("_", "-") for name in python_dependencies()} <= names
