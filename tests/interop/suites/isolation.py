"""Run a command in private network, PID and mount namespaces that are destroyed when it exits.

The suites use fixed ports and leak servers when a test fails. Inside, `localhost` resolves to both 127.0.0.1 and ::1,
as some tests expect. Requires util-linux, iproute2 and root.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from pathlib import Path

HOSTS = "127.0.0.1 localhost\n::1 localhost\n"
SETUP = 'ip link set lo up && mount --bind "$0" /etc/hosts && exec "$@"'


def isolated(command: Sequence[str], *, directory: Path) -> list[str]:
    """Wrap `command` so that it runs isolated. The hosts file is written to `directory`."""
    missing = [tool for tool in ("unshare", "ip") if shutil.which(tool) is None]
    if missing:
        raise SystemExit(f"missing tools: {missing}. Debian/Ubuntu: apt-get install util-linux iproute2")
    hosts = directory / "hosts"
    if not hosts.exists():
        hosts.write_text(HOSTS)
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    namespaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    return ["unshare", *user, *namespaces, "--", "sh", "-c", SETUP, str(hosts), *command]
