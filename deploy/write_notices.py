"""Writes LICENSE-THIRD-PARTY, with the licences of every crate that the engine links. The wheel includes that file."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
LICENCE_FILE = re.compile(r"(licen[cs]e|unlicense|copying|copyright|notice)([-_.].*)?", re.IGNORECASE)
INTRODUCTION = """\
natsfleet's engine (natsfleet/shared/engine/native.abi3.so) contains the Rust crates below, and parts of the Rust standard
library, which is copyright The Rust Project Contributors and licensed under MIT OR Apache-2.0.

Python packages are installed beside natsfleet, each with its own licence.
"""


class Crate(NamedTuple):
    name: str
    licence: str
    directory: Path


def cargo(*arguments: str) -> str:
    command = ["cargo", *arguments, "--locked", "--quiet", "--manifest-path", str(ROOT / "engine/py/Cargo.toml")]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def list_linked_crates() -> list[Crate]:
    """Return the third-party crates in the engine, without those that only run during the build."""
    tree = cargo("tree", "--edges", "normal,no-proc-macro", "--prefix", "none")
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(cargo("metadata", "--format-version", "1", "--filter-platform", read_host()))
    crates = [
        Crate(f"{package['name']} v{package['version']}", package["license"], Path(package["manifest_path"]).parent)
        for package in metadata["packages"]
        if package["source"]
    ]
    return sorted(crate for crate in crates if crate.name in linked)


def read_host() -> str:
    return subprocess.run(
        ["rustc", "--print", "host-tuple"], check=True, stdout=subprocess.PIPE, text=True
    ).stdout.strip()


def is_licence(path: Path) -> bool:
    """Return whether a file is named like a licence, or is in the folder in which REUSE keeps them."""
    return path.is_file() and (LICENCE_FILE.fullmatch(path.name) is not None or path.parent.name == "LICENSES")


def describe(crate: Crate) -> str:
    """Return a crate's licence files, including those of the code that it bundles."""
    paths = sorted(path for path in crate.directory.rglob("*") if is_licence(path))
    if not paths:
        sys.exit(f"{crate.name} has no licence file in {crate.directory}, so the wheel cannot carry its notice")
    texts = [
        f"--- {path.relative_to(crate.directory)}\n\n{path.read_text('utf-8', 'replace').strip()}\n" for path in paths
    ]
    return "\n".join([f"=== {crate.name} ({crate.licence})\n", *texts])


if __name__ == "__main__":
    (ROOT / "LICENSE-THIRD-PARTY").write_text("\n".join([INTRODUCTION, *map(describe, list_linked_crates())]), "utf-8")
