"""The Rust tests, each in a process of its own. `CARGO_MESSAGES` names a file with the output of their build."""

import json
import os
import re
import subprocess
import tomllib
from pathlib import Path

import pytest

from tests.kit.servers import REPOSITORY

pytestmark = pytest.mark.disk
CARGO_ENVIRONMENT = tomllib.loads((REPOSITORY / ".cargo/config.toml").read_text())["env"]
SLOW = re.compile(
    r"stream::tests::(bounded_steps|shapes|displaced_blocks)::|worker::tests::|repair::tests::|_model$|wal_bit_flip"
    r"|order_holds_and_replicas_agree|delivery_does_not_try_every_filter|loses_at_most_the_corrupt_entry"
)
"""The unit tests that `make test` leaves to `make test-all`."""


def list_tests(*, is_quick):
    messages = map(json.loads, Path(os.environ["CARGO_MESSAGES"]).read_text().splitlines())
    artifacts = {each["executable"]: each for each in messages if each.get("executable") and each["profile"]["test"]}
    for program, artifact in sorted(artifacts.items(), key=lambda pair: pair[1]["target"]["src_path"]):
        package = Path(artifact["manifest_path"]).parent
        is_unit = artifact["target"]["kind"] == ["lib"] and package.name != "sim"
        for line in subprocess.check_output([program, "--list", "--format=terse"], text=True).splitlines():
            name = line.removesuffix(": test")
            if is_quick == (is_unit and not SLOW.search(name)):
                yield pytest.param(program, package, name, id=f"{package.name}/{artifact['target']['name']}/{name}")


def run(program, package, name):
    result = subprocess.run(
        [program, "--exact", name], cwd=package, env=CARGO_ENVIRONMENT | os.environ, capture_output=True, check=False
    )
    if result.returncode != 0 or b" 1 passed;" not in result.stdout:
        output = (result.stdout + result.stderr).decode(errors="replace")
        raise AssertionError(f"{program} --exact {name} exited with {result.returncode}:\n{output}")


@pytest.mark.parametrize(("program", "package", "name"), list(list_tests(is_quick=True)))
def test_quick(program, package, name):
    run(program, package, name)


@pytest.mark.parametrize(("program", "package", "name"), list(list_tests(is_quick=False)))
def test_slow(program, package, name):
    run(program, package, name)
