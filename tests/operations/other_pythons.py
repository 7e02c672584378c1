"""Installs the wheel with other interpreters, and runs tests of every role and tool with each.

The first interpreter is also tried with the lowest dependencies that pyproject.toml allows. All other runs get the newest.
"""

import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from tests.kit.servers import REPOSITORY

TESTS = (
    "tests/operations/test_tool_connections.py",
    "tests/operations/test_tool_topologies.py",
    "tests/cluster/supervisor",
    "tests/cluster/monitoring",
    "tests/cluster/auth",
    "tests/cluster/tls",
)


def passes(python, *, is_lowest):
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    pins = [requirement.replace(">=", "==") for requirement in project["dependencies"]] if is_lowest else []
    builders = ("maturin", "ruff", "mypy", "import-linter")
    testing = [item for item in project["optional-dependencies"]["dev"] if not item.startswith(builders)]
    [wheel] = REPOSITORY.glob("dist/*.whl")
    with tempfile.TemporaryDirectory() as folder:
        own = Path(folder, "bin/python")
        commands = (
            [python, "-m", "venv", folder],
            [own, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", wheel, *pins, *testing],
            [own, "-m", "pytest", "-q", "--tb=short", "-n", "4", "--dist=worksteal", "-m", "not real", *TESTS],
        )
        return all(subprocess.run(command, cwd=REPOSITORY).returncode == 0 for command in commands)


def main(pythons):
    if not pythons:
        sys.exit("usage: python -m tests.operations.other_pythons PYTHON...")
    failed = 0
    for python, is_lowest in [(pythons[0], True), *((python, False) for python in pythons)]:
        print(f"== {python}, with the {'lowest' if is_lowest else 'newest'} dependencies", flush=True)
        failed += not passes(python, is_lowest=is_lowest)
    print(f"{len(pythons) + 1 - failed} passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
