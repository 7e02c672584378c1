"""The command and the environment of the processes that tests start."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

import natsfleet
from natsfleet.shared.telemetry.boundary import REPORT_FILE_VARIABLE

_PROGRAM: Final = """\
import signal, sys
signal.pthread_sigmask(signal.SIG_SETMASK, [])
sys.path.insert(0, {root!r})
import natsfleet
del sys.path[0]
sys.path += {libraries!r}
from {module} import main
sys.exit(main())
"""


def build_command(module: str) -> list[str]:
    """Return a command that runs the function `main` of a module, with this process's Python and this copy of natsfleet.

    The interpreter is isolated, so that no module in the application's directory or on PYTHONPATH can take the place of a
    library. It still finds libraries that are installed for the user, or beside natsfleet. It does not keep the signals
    blocked that the test has blocked.
    """
    root = str(Path(natsfleet.__file__).absolute().parents[1])
    libraries = [os.path.abspath(path) for path in sys.path if Path(path).name in ("site-packages", "dist-packages")]
    return [sys.executable, "-I", "-c", _PROGRAM.format(root=root, libraries=[*libraries, root], module=module)]


def build_environment() -> dict[str, str]:
    """Return this process's environment without the `NATS*` variables, which are meant for other servers."""
    return {
        name: value for name, value in os.environ.items() if name == REPORT_FILE_VARIABLE or not name.startswith("NATS")
    }
