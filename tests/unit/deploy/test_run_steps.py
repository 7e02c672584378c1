"""The runner of `make faults` and `make oracle`, with small commands in a repository of its own."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY

RUNNER = [sys.executable, REPOSITORY / ".ci/run_steps.py"]
# A process in a session of its own, whose parent has ended.
ORPHAN = "(setsid tail -f /dev/null & echo $! >out/orphan)"
# Waits until a trap ends the shell.
WAIT = "tail -f /dev/null & while :; do wait || :; done"


class Project:
    """A repository with a list of steps. Each step adds its name to `out/ran`, which git ignores."""

    def __init__(self, folder, **steps):
        self.folder = folder
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder)}
        lines = [f"{name} = {json.dumps(f'echo {name} >>out/ran; {command}')}" for name, command in steps.items()]
        (folder / "out").mkdir()
        (folder / "list.toml").write_text("\n".join(['variables = ["CYCLES"]', "[steps]", *lines]))
        (folder / ".gitignore").write_text("out\n.ci/results\n")
        self.shell("git init -q; git config user.name A; git config user.email a@b; git add .; git commit -qm first")

    def shell(self, command):
        subprocess.run(["bash", "-ec", command], cwd=self.folder, env=self.environment, check=True)

    def start(self, *arguments):
        (self.folder / "out/ran").write_text("")
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen([*RUNNER, "list.toml", *arguments], cwd=self.folder, env=self.environment, **pipes)

    def finish(self, runner):
        """Return the exit code and the steps that ran."""
        self.output = runner.communicate(timeout=50)[0]
        return runner.returncode, (self.folder / "out/ran").read_text().split()

    def run(self, *arguments):
        return self.finish(self.start(*arguments))

    def wait_for(self, name):
        eventually_blocking((self.folder / "out" / name).exists, what=name)

    def has_orphan(self):
        return Path("/proc", (self.folder / "out/orphan").read_text().strip()).exists()

    def summary(self):
        rows = self.output.partition("Summary of list:\n")[2].splitlines()[:-1]
        return [re.sub(r" +", " ", re.sub(r"\d+ s", "N s", row)) for row in rows]


def test_run_goes_on_after_a_failure_and_repeats_only_that_step(tmp_path):
    project = Project(tmp_path, a="echo one; echo two >&2", b="cat out/repair | cat; true", c="true")
    assert project.run() == (1, ["a", "b", "c"])
    assert project.summary() == [
        "a passed N s .ci/results/list/a.log",
        "b FAILED N s .ci/results/list/b.log",
        "c passed N s .ci/results/list/c.log",
    ]
    assert "out/repair: No such file" in project.output
    assert (tmp_path / ".ci/results/list/a.log").read_text().endswith("\none\ntwo\n")
    project.shell("touch out/repair")
    assert project.run() == (0, ["b"])
    assert "a: skipped" in project.output and project.output.endswith("2 passed earlier, 1 passed\n")


def test_any_change_of_the_inputs_repeats_a_step(tmp_path):
    project = Project(tmp_path, a="true")
    for change in ("true", "git commit -qm second --allow-empty", "echo >>list.toml", "touch new", "echo 1 >new"):
        project.shell(change)
        assert project.run() == (0, ["a"]), change
    project.environment["CYCLES"] = "20"
    assert project.run() == (0, ["a"])
    assert project.run() == (0, [])


def test_named_steps_run_afresh_and_a_failure_replaces_their_success(tmp_path):
    project = Project(tmp_path, a="true", b="test ! -e out/broken")
    assert project.run("a", "typo") == (2, [])
    assert "unknown step 'typo'. The steps are: a b" in project.output
    assert project.run("b") == (0, ["b"])
    project.shell("touch out/broken")
    assert project.run("--fresh", "b") == (1, ["b"])
    assert project.run() == (1, ["a", "b"])


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM], ids=lambda stop: stop.name)
def test_interrupted_step_cleans_up_leaves_no_process_and_is_resumed(tmp_path, stop):
    wait = f"trap 'touch out/clean; exit' INT; touch out/ready; {WAIT}"
    project = Project(tmp_path, a="true", b=f"test -e out/clean && exit; {ORPHAN}; {wait}", c="true")
    runner = project.start()
    project.wait_for("ready")
    runner.send_signal(stop)
    assert project.finish(runner) == (1, ["a", "b"])
    assert project.summary()[1:] == ["b interrupted N s .ci/results/list/b.log", "c not run"]
    assert not project.has_orphan()
    assert project.run() == (0, ["b", "c"])


def test_second_signal_kills_a_step_that_does_not_end(tmp_path):
    project = Project(tmp_path, a=f"trap 'touch out/asked' INT; echo $$ >out/orphan; touch out/ready; {WAIT}")
    runner = project.start()
    for name in ("ready", "asked"):
        project.wait_for(name)
        runner.terminate()
    assert project.finish(runner) == (1, ["a"])
    assert not project.has_orphan()


def test_passed_step_leaves_no_process_to_the_next(tmp_path):
    assert Project(tmp_path, a=ORPHAN, b="test ! -e /proc/$(cat out/orphan)").run() == (0, ["a", "b"])


@pytest.mark.parametrize("target", ["faults", "oracle"])
def test_steps_of_the_project_name_paths_and_modules_that_exist(target):
    steps = REPOSITORY / f".ci/{target}.toml"
    assert subprocess.run([*RUNNER, steps, "--list"], capture_output=True, check=True).stdout
    for name in re.findall(r" ((?:bench/)?tests[\w./]*)", steps.read_text()):
        path = REPOSITORY / name.removesuffix(".py").replace(".", "/")
        assert path.is_dir() or path.with_suffix(".py").exists(), name
