"""What the Makefile and `.ci/stages` do before they build or test anything."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from tests.kit.servers import REPOSITORY


def run(command, cwd, **variables):
    environment = {"PATH": os.environ["PATH"], **variables}
    return subprocess.run(shlex.split(command), cwd=cwd, env=environment, capture_output=True, text=True, timeout=60)


@pytest.fixture
def clone(tmp_path):
    """A clone without a build, in a path with a space."""
    folder = tmp_path / "my clone"
    (folder / ".ci").mkdir(parents=True)
    scripts = [f".ci/{name}" for name in ("stages", "run_steps.py", "faults.toml", "oracle.toml")]
    for name in ("Makefile", "requirements.lock", "services", "natsfleet", "engine", *scripts):
        (folder / name).symlink_to(REPOSITORY / name)
    return folder


def test_another_system_gets_the_container_command_before_anything_is_built(tmp_path):
    uname = tmp_path / "uname"
    uname.write_text("#!/bin/sh\necho Darwin\n")
    uname.chmod(0o755)
    result = run(f"make up VENV={tmp_path}/venv", REPOSITORY, PATH=f"{tmp_path}:{os.environ['PATH']}")
    [command] = re.findall(r"^docker run .*$", (REPOSITORY / "README.md").read_text(), re.MULTILINE)
    assert result.returncode != 0
    assert "runs only on Linux, and this is Darwin" in result.stdout and command in result.stdout
    assert not (tmp_path / "venv").exists()


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("make server PROFILE=fast", "PROFILE must be dev, checked or release"),
        ("make faults STEPS=nonsense", "unknown step 'nonsense'"),
        ("make faults SHARE=0", "SHARE must be a percentage from 1 to 100, and is '0'"),
        ("make oracle STEPS=nonsense", "unknown step 'nonsense'"),
        ("env WORKERS=-1 .ci/stages unit", "WORKERS must be"),
        (".ci/stages unit", "make build"),
    ],
)
def test_mistake_is_named_before_anything_is_built(clone, command, error):
    result = run(command, clone)
    assert result.returncode != 0 and error in result.stderr
    assert not (clone / ".venv").exists()


def test_path_with_a_space_reaches_maturin_as_one_argument(clone):
    (clone / "pyproject.toml").touch()
    [line] = re.findall(r"maturin develop .*", run("make -n server PROFILE=checked", clone).stdout)
    assert f"{clone}/engine/checked.toml" in shlex.split(line)


def test_launcher_works_in_a_path_with_a_space(clone):
    (clone / ".venv/bin").mkdir(parents=True)
    (clone / ".venv/bin/python").write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} "$@"\n')
    (clone / ".venv/bin/python").chmod(0o755)
    assert run("make -o .venv/.native -o .venv/.runtime .venv/bin/natsfleet", clone).returncode == 0
    assert "natsfleet" in run(".venv/bin/natsfleet --help", clone).stdout
