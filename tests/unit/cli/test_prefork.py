"""Tests for preforking the router and for the imports that precede it."""

import os
import subprocess
import sys

import pytest

from natsfleet.cli.prefork import will_start_node

ROOT = os.getcwd()


@pytest.mark.parametrize("args", [[], ["-p", "-1"], ["-c", "n.conf", "-DV"], ["--name=t"]])
def test_server_flags_start_a_node(args: list[str]) -> None:
    assert will_start_node(args)


@pytest.mark.parametrize(
    "args", [["-v"], ["--version"], ["help"], ["-t", "-c", "x"], ["-sl=quit=1"], ["--signal", "ldm"]]
)
def test_early_exit_flags_start_no_node(args: list[str]) -> None:
    assert not will_start_node(args)


def test_preload_imports_only_shared_modules() -> None:
    """Preloading must not import a role, the engine, an event loop or the crypto library."""
    program = (
        "import sys\n"
        "from importlib import import_module\n"
        "from natsfleet.cli.prefork import PRELOADED_MODULES\n"
        "for module in PRELOADED_MODULES: import_module(module)\n"
        "print([name for name in sys.modules if name.startswith(('trio', 'asyncio', 'nacl', 'dataclasses',\n"
        "    'natsfleet.router', 'natsfleet.monitor', 'natsfleet.supervisor', 'natsfleet.shared.engine'))])"
    )
    result = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True)
    assert result.stdout == "[]\n"


def test_main_defers_heavy_imports() -> None:
    program = "import sys, natsfleet.cli.main; print({'typing', 're', 'enum'} & set(sys.modules))"
    command = [sys.executable, "-IS", "-c", f"import sys; sys.path[:0] = [{ROOT!r}]; {program}"]
    result = subprocess.run(command, capture_output=True, text=True, check=True)
    assert result.stdout == "set()\n"
