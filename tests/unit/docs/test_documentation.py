"""Check that the links, commands, paths and code samples in the documentation are valid."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from natsfleet.cli.main import TOOLS, USAGE
from natsfleet.shared.config.options.node import FleetOptions
from natsfleet.shared.config.schema.unsupported import UNSUPPORTED

ROOT = Path(__file__).resolve().parents[3]
PAGES = sorted([*ROOT.glob("*.md"), ROOT / "tests" / "README.md", *(ROOT / "docs").rglob("*.md")])
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FLAG = re.compile(r"--\w+(?:-\w+)*")


def read_help(*subcommand: str) -> str:
    command = [sys.executable, "-m", "natsfleet.cli.main", *subcommand, "--help"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout


def commands(program: str) -> set[str]:
    """Return the subcommands of `program` that appear in the documentation's shell blocks."""
    blocks = [body for page in PAGES for kind, body in BLOCK.findall(page.read_text()) if kind == "sh"]
    return set(re.findall(rf"^(?:\S+/)?{re.escape(program)} +([a-z][\w-]*)", "".join(blocks), re.MULTILINE))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_link_targets_exist(page: Path) -> None:
    for target in re.findall(r"\]\(([^)#:]+)(?:#[^)]*)?\)", page.read_text()):
        assert (page.parent / target).exists(), f"{page.name} links to {target}"


def test_link_anchors_exist() -> None:
    for page in PAGES:
        for target, anchor in re.findall(r"\]\(([^)#:]*)#([^)]+)\)", page.read_text()):
            prose = BLOCK.sub("", (page.parent / (target or page.name)).read_text())
            headings = re.findall(r"^#+ (.+)$", prose.lower(), re.MULTILINE)
            anchors = {re.sub(r"[^\w -]", "", heading).replace(" ", "-") for heading in headings}
            assert anchor in anchors, f"{page.name} links to {target}#{anchor}"


def read_reference(name: str) -> str:
    return (ROOT / f"docs/reference/{name}.md").read_text()


def test_each_command_has_a_page_with_an_example() -> None:
    names = set(re.findall(r"^  ([a-z_-]+) ", USAGE, re.MULTILINE))
    assert {page.stem for page in (ROOT / "docs/reference/commands").glob("*.md")} == {*names, "README"}
    for name in names:
        assert f"```sh\nnatsfleet {name}" in read_reference(f"commands/{name}")
        assert f"]({name}.md)" in read_reference("commands/README")


@pytest.mark.parametrize("subcommand", [*TOOLS, "status", "store export"])
def test_reference_matches_help(subcommand: str) -> None:
    """The generator reads the parser that a module offers, whereas this runs the command."""
    usage = read_help(*subcommand.split())
    assert "example:" in usage and "The exit code is" in usage
    assert "--json" in (read_help("edge", "list") if subcommand == "edge" else usage)
    documented = read_reference(f"commands/{subcommand.split()[0]}") + read_reference("connection-options")
    flags = {re.sub(r"^--(from|to)-(?!subject)", "--", flag) for flag in FLAG.findall(usage)}
    assert flags - {"--help", "--json"} <= set(FLAG.findall(documented))


def test_reference_lists_fleet_options() -> None:
    section = read_reference("options").partition("## The fleet block\n")[2].partition("\n#")[0]
    keys = {field.removesuffix("_ns") for field in FleetOptions.__struct_fields__}
    assert set(re.findall(r"^\| `(\w+)", section, re.MULTILINE)) == keys


def test_metrics_page_has_each_metric_that_the_code_names() -> None:
    """The generator misses a metric if its collector does not run for spec/metrics_sample.json."""
    page = read_reference("metrics")
    rows = set(re.findall(r"^\| `(natsfleet_\w+)", page, re.MULTILINE))
    source = "".join(path.read_text() for path in (ROOT / "services/monitor/metrics").glob("*.py"))
    names = re.findall(r'"(natsfleet_[\w{}.]+)"', source)
    assert names
    for name in names:
        assert any(re.fullmatch(re.sub(r"\{.*?\}", ".+", name), row) for row in rows), name
    assert set(re.findall(r"natsfleet_\w+", page)) == rows


def test_compatibility_lists_unsupported_options() -> None:
    documented = set(re.findall(r"`(\w+)`", (ROOT / "docs/compatibility.md").read_text()))
    assert {name for block in UNSUPPORTED.values() for name in block} <= documented


def test_documented_make_targets_exist() -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    assert commands("make")
    assert commands("make") <= targets


def test_documented_ci_stages_exist() -> None:
    stages = dict(re.findall(r"^(QUICK|REST)=\((.*)\)$", (ROOT / ".ci" / "stages").read_text(), re.MULTILINE))
    for target, names in (("test", stages["QUICK"]), ("test-all", stages["REST"])):
        listed = ", ".join(f"`{name}`" for name in names.split())
        assert f"| `make {target}` | {listed} |" in (ROOT / "tests/README.md").read_text()


def test_documented_subcommands_exist() -> None:
    usage = read_help()
    known = set(re.findall(r"^  ([a-z_-]+) ", usage, re.MULTILINE))
    assert commands("natsfleet") <= known
    assert {"server", "status"} <= commands("natsfleet")


def test_documented_paths_exist() -> None:
    """Check backquoted repository paths, except for globs and placeholders."""
    directories = "services|engine|tests|spec|docs|bench|deploy"
    for page in PAGES:
        for path in re.findall(rf"`((?:{directories})/[\w./-]+)`", page.read_text()):
            assert (ROOT / path).exists(), f"{page.name} refers to missing path {path}"


def test_python_blocks_compile() -> None:
    for page in PAGES:
        for kind, body in BLOCK.findall(page.read_text()):
            if kind == "python":
                compile(body, str(page), "exec")
