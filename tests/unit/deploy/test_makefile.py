"""The Makefile's check of the operating system."""

import os
import re
import subprocess

from tests.kit.servers import REPOSITORY


def test_another_system_gets_the_container_command_before_anything_is_built(tmp_path):
    uname = tmp_path / "uname"
    uname.write_text("#!/bin/sh\necho Darwin\n")
    uname.chmod(0o755)
    result = subprocess.run(
        ["make", "up", f"VENV={tmp_path}/venv"],
        cwd=REPOSITORY,
        env={"PATH": f"{tmp_path}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        timeout=30,
    )
    [command] = re.findall(r"^docker run .*$", (REPOSITORY / "README.md").read_text(), re.MULTILINE)
    assert result.returncode != 0
    assert "runs only on Linux, and this is Darwin" in result.stdout and command in result.stdout
    assert not (tmp_path / "venv").exists()
