"""The Rust tests, each in a process of its own. `CARGO_MESSAGES` names a file with the output of their build."""

import json
import os
import subprocess
import tomllib
from pathlib import Path

import pytest

from tests.kit.servers import REPOSITORY

pytestmark = pytest.mark.disk
CARGO_ENVIRONMENT = tomllib.loads((REPOSITORY / ".cargo/config.toml").read_text())["env"]


def list_tests():
    messages = map(json.loads, Path(os.environ["CARGO_MESSAGES"]).read_text().splitlines())
    for artifact in (each for each in messages if each.get("executable") and each["profile"]["test"]):
        program, package = artifact["executable"], Path(artifact["manifest_path"]).parent
        for line in subprocess.check_output([program, "--list", "--format=terse"], text=True).splitlines():
            name = line.removesuffix(": test")
            yield pytest.param(program, package, name, id=f"{package.name}/{artifact['target']['name']}/{name}")


@pytest.mark.parametrize(("program", "package", "name"), list(list_tests()))
def test_rust(program, package, name):
    result = subprocess.run(
        [program, "--exact", name], cwd=package, env=CARGO_ENVIRONMENT | os.environ, capture_output=True, check=False
    )
    if result.returncode != 0 or b" 1 passed;" not in result.stdout:
        output = (result.stdout + result.stderr).decode(errors="replace")
        pytest.fail(f"{program} --exact {name} exited with {result.returncode}:\n{output}", pytrace=False)
