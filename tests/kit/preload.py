"""Builds the LD_PRELOAD libraries that inject faults into a server."""

from __future__ import annotations

import subprocess
from functools import cache
from pathlib import Path
from tempfile import mkdtemp


@cache
def build_preload_library(name: str) -> Path:
    """Compile `tests/kit/NAME.c` once per test process and return the library's path."""
    built = Path(mkdtemp(prefix=f"{name}-")) / f"{name}.so"
    source = Path(__file__).with_name(f"{name}.c")
    result = subprocess.run(
        ["cc", "-O2", "-shared", "-fPIC", "-o", str(built), str(source), "-ldl", "-lpthread"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, f"{source.name} failed to compile: {result.stderr}"
    return built
