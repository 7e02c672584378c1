"""The formatters, linters and type checkers."""

import subprocess

import pytest

from tests.kit.servers import REPOSITORY

MANIFEST = "--manifest-path engine/Cargo.toml"


def check(command):
    result = subprocess.run(command.split(), cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"


@pytest.mark.parametrize(
    "command",
    ["ruff check .", "ruff format --check .", "lint-imports --no-cache", f"cargo fmt {MANIFEST} --all --check"],
)
def test_lint(command):
    check(command)


@pytest.mark.parametrize(
    "command",
    [
        "mypy --strict natsfleet examples deploy/write_notices.py",
        "python -m mypy.stubtest natsfleet.shared.engine.native --concise",
    ],
)
def test_types(command):
    check(command)
