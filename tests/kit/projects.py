"""Runs pytest in an application's project outside the repository, with natsfleet installed beside it."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path

from tests.kit.internal_errors import minimal_environment
from tests.kit.servers import REPOSITORY


def install_checkout(folder: Path) -> Path:
    """Give a new folder what the wheel installs: the package, and its entry points for pytest."""
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    metadata = folder / f"natsfleet-{project['version']}.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text(f"Name: natsfleet\nVersion: {project['version']}\n")
    (metadata / "RECORD").write_text(
        "natsfleet/__init__.py,,\n"
    )  # With this, pytest rewrites the package's assertions.
    entries = "".join(f"{name} = {module}\n" for name, module in project["entry-points"]["pytest11"].items())
    (metadata / "entry_points.txt").write_text(f"[pytest11]\n{entries}")
    (folder / "natsfleet").symlink_to(REPOSITORY / "services")
    return folder


def run_pytest(folder: Path, files: dict[str, str], *flags: str, build: Path | None = None) -> str:
    """Write a project into `folder`, run its tests and return their output.

    natsfleet comes from the virtual environment `build`, or else from this checkout. pytest and nats-py are this process's.
    """
    project = folder / "project"
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    environment = minimal_environment() | {"TMPDIR": str(folder)}
    if build is None:
        python = Path(sys.executable)
        installed = install_checkout(folder / "installed")
    else:
        python = build / "bin/python"
        [installed] = build.glob("lib/*/site-packages")
        environment["PYTHONDONTWRITEBYTECODE"] = "1"  # Other tests copy the build meanwhile.
    environment["PYTHONPATH"] = f"{project}:{installed}:{sysconfig.get_path('purelib')}"
    result = subprocess.run(
        [python, "-m", "pytest", "--strict-markers", "-p", "no:hypothesispytest", "-p", "no:trio", *flags],
        cwd=project,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
        check=False,
    )
    return result.stdout
