"""Tests for the imports that precede the fork of several roles."""

import subprocess
import sys

from natsfleet.supervisor.app import list_shared_modules
from natsfleet.supervisor.node.roles import ROLES

BY_NAME = {role.name: role for role in ROLES}


def test_router_and_monitor_share_no_libraries():
    assert list_shared_modules([BY_NAME["router"], BY_NAME["monitor"]]) == []


def test_router_and_jetstream_share_trio():
    assert "trio" in list_shared_modules([BY_NAME["router"], BY_NAME["jetstream_node"]])


def test_preloading_starts_no_thread_and_loads_no_engine():
    program = (
        "import os, sys\n"
        "from natsfleet.supervisor.node.roles import ROLES\n"
        "from natsfleet.supervisor.app import list_shared_modules, preload\n"
        "preload(list_shared_modules(ROLES))\n"
        "print(len(os.listdir('/proc/self/task')), 'trio' in sys.modules, 'natsfleet.shared.engine' in sys.modules)"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert result.stdout == "1 True False\n"
