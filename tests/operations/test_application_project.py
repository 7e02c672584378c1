"""The guide for testing an application, in a project outside the repository that has its own package `services`."""

import re

import pytest

from tests.kit.projects import run_pytest
from tests.kit.servers import REPOSITORY
from tests.operations.host import installed_build

FILE_BLOCK = re.compile(r"^```python\n# (\S+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def check_guide(folder, build):
    page = (REPOSITORY / "docs/howto/test-an-application.md").read_text()
    files = dict(FILE_BLOCK.findall(page))
    assert len(files) == page.count("```python")
    files["services/__init__.py"] = ""
    # The monitor imports a library of this name, and the project is the current directory and on PYTHONPATH.
    files["uvicorn.py"] = "raise SystemExit('a role has imported a module of the application')\n"
    output = run_pytest(folder, files, build=build)
    assert re.search(r"^=+ 5 passed in ", output, re.MULTILINE), output
    assert not list(folder.glob("natsfleet-*"))


def test_guide_works_with_the_installed_wheel(tmp_path):
    check_guide(tmp_path, installed_build())


@pytest.mark.long
def test_guide_works_with_this_checkout(tmp_path):
    check_guide(tmp_path, None)


def test_wheel_installs_one_top_level_name():
    [record] = installed_build().glob("lib/*/site-packages/natsfleet-*.dist-info/RECORD")
    paths = {line.partition(",")[0] for line in record.read_text().splitlines()}
    assert {path.partition("/")[0] for path in paths} == {"natsfleet", record.parent.name, ".."}
    package = REPOSITORY / "services"
    sources = [path for path in package.rglob("*") if path.is_file() and "__pycache__" not in path.parts]
    assert {f"natsfleet/{path.relative_to(package)}" for path in sources} <= paths
