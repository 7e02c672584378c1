"""What the GitHub workflows must do before they build or test."""

import re

import yaml

from tests.kit.servers import REPOSITORY

GITHUB = REPOSITORY / ".github"
JOBS = {
    (path.stem, name): job
    for path in GITHUB.glob("workflows/*.yml")
    for name, job in yaml.safe_load(path.read_text())["jobs"].items()
}


def list_commands_without(action, command):
    """Return the steps that match `command` and do not come after one of the repository's actions."""
    found, wrong = 0, []
    for name, job in JOBS.items():
        steps = [step.get("uses") or step["run"] for step in job.get("steps", ())]
        for at in (at for at, step in enumerate(steps) if re.search(command, step)):
            found += 1
            if f"./.github/actions/{action}" not in steps[:at]:
                wrong.append((name, steps[at]))
    assert found, command
    return wrong


def test_engine_is_compiled_with_a_pinned_rust():
    assert list_commands_without("rust", r"\bmake |build-manylinux-wheel") == []


def test_jobs_with_container_tests_get_the_helm_chart():
    assert list_commands_without("test-tools", r"sudo --preserve-env .*\bmake ") == []
    assert "NATS_HELM_CHART=" in (GITHUB / "actions/test-tools/action.yml").read_text()


def test_wheels_of_a_release_are_also_built_for_each_change():
    assert JOBS["test", "wheels"]["uses"] == JOBS["release", "wheels"]["uses"] == "./.github/workflows/wheels.yml"
    assert "wheels" in JOBS["release", "images"]["needs"]
    assert {row["architecture"] for row in JOBS["wheels", "wheel"]["strategy"]["matrix"]["include"]} == {
        "amd64",
        "arm64",
    }
