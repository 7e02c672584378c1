"""A `nats-server` shim script that makes external suites start the server under test.

The shim execs the server, so the suite sees the server's pid. If `SUITE_STARTS` names a file, it first appends a JSON
line with the flags and the configuration, including included files. `SUITE_SERVER_FLAGS` is appended to the suite's
flags.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.kit.servers import REPOSITORY, ServerKind

INCLUDE = re.compile(r"""^\s*include\s+['"]?([^'"\s;]+)""", re.MULTILINE)


def write_shim(directory: Path, kind: ServerKind) -> Path:
    """Write the shim to `directory`, which must come first on PATH."""
    command = " ".join(shlex.quote(argument) for argument in kind.command())
    record_command = f"{shlex.quote(sys.executable)} -P -m tests.interop.suites.note_start"
    path = directory / "nats-server"
    path.write_text(f"""#!/bin/sh
PYTHONPATH={shlex.quote(str(REPOSITORY))}
export PYTHONPATH
[ -z "$SUITE_STARTS" ] || {record_command} "$@"
exec {command} "$@" $SUITE_SERVER_FLAGS
""")
    path.chmod(0o755)
    return path


def read_config(arguments: Sequence[str]) -> str:
    """Return the contents of the configuration file named in the flags, with its includes appended."""
    for position, argument in enumerate(arguments):
        flag, _, value = argument.lstrip("-").partition("=")
        if flag in ("c", "config") and argument.startswith("-"):
            return read_with_includes(Path(value or arguments[position + 1]))
    return ""


def read_with_includes(path: Path) -> str:
    """Read a file and, recursively, the files it includes. Missing files are treated as empty."""
    if not path.is_file():
        return ""
    text = path.read_text(errors="replace")
    return text + "".join("\n" + read_with_includes(path.parent / name) for name in INCLUDE.findall(text))
