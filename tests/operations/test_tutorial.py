"""Follows docs/tutorial.md: runs each of its shell blocks in order, and expects the output that the page shows."""

import os
import re
import shutil
import signal
import subprocess
from contextlib import suppress

import pytest

from tests.kit.eventually import eventually_blocking
from tests.kit.internal_errors import minimal_environment
from tests.kit.servers import REPOSITORY
from tests.operations.host import get_page

PAGE = (REPOSITORY / "docs/tutorial.md").read_text()
STEPS = re.findall(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", PAGE, re.MULTILINE | re.DOTALL)
WITHOUT_BUILD = 'make() { command make --old-file=server "$@"; }\n'
TIMEOUT_S = 60


def shows(output, expected):
    """Return whether the output has the expected lines in their order. `...` matches any part of a line."""
    lines = (" ".join(line.split()) for line in output.splitlines())
    patterns = [re.escape(" ".join(line.split())).replace(re.escape("..."), ".*") for line in expected.splitlines()]
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


class Terminal:
    """A shell block that runs in its own process group, as it would in a terminal."""

    def __init__(self, script, *, checkout, log):
        self._log = log
        # The `nats` CLI must not find the user's contexts.
        environment = minimal_environment() | {"XDG_CONFIG_HOME": str(checkout / ".config")}
        with log.open("wb") as output:
            # If pytest runs in the background, its children would ignore Ctrl-C.
            self._process = subprocess.Popen(
                ["env", "--default-signal=INT", "bash", "-ec", script],
                cwd=checkout,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def output(self):
        return self._log.read_text()

    def is_running(self):
        return self._process.poll() is None

    def wait(self):
        return self._process.wait(TIMEOUT_S)

    def press_ctrl_c(self):
        assert self.is_running()
        os.killpg(self._process.pid, signal.SIGINT)
        self.wait()

    def close(self):
        if self.is_running():
            with suppress(subprocess.TimeoutExpired):
                self.press_ctrl_c()
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self.wait()


class Reader:
    """Each of `start`, `run` and `repeat` takes the page's next block, which must contain the given `command`."""

    def __init__(self, checkout):
        self._checkout = checkout
        (self._profile, _), *self.remaining = STEPS
        self._terminals = []

    def _take(self, command):
        script, expected = self.remaining.pop(0)
        assert command in script
        return script, expected

    def _open(self, script):
        log = self._checkout / f"terminal-{len(self._terminals)}.log"
        self._terminals.append(Terminal(WITHOUT_BUILD + self._profile + script, checkout=self._checkout, log=log))
        return self._terminals[-1]

    def start(self, command):
        """Start a server, and return its terminal once that shows the expected output."""
        script, expected = self._take(command)
        terminal = self._open(script)
        eventually_blocking(lambda: shows(terminal.output(), expected) or not terminal.is_running(), what=expected)
        assert terminal.is_running()
        return terminal

    def run(self, command):
        """Run commands that must succeed at the first attempt."""
        script, expected = self._take(command)
        terminal = self._open(script)
        assert terminal.wait() == 0
        assert shows(terminal.output(), expected)

    def repeat(self, command):
        """Repeat a query until it has the expected result."""
        script, expected = self._take(command)

        def succeeds():
            terminal = self._open(script)
            return terminal.wait() == 0 and shows(terminal.output(), expected)

        eventually_blocking(succeeds, what=expected)

    def close(self):
        for terminal in reversed(self._terminals):
            terminal.close()
        print(*dict.fromkeys(terminal.output()[-3000:] for terminal in self._terminals), sep="\n---\n")


@pytest.fixture
def reader(host, tmp_path):
    """A reader in a checkout that is already built, and has no data and no settings in `local`."""
    for name in ("Makefile", ".venv", ".tools", "engine", "services", "natsfleet"):
        (tmp_path / name).symlink_to(REPOSITORY / name)
    shutil.copytree(REPOSITORY / "deploy", tmp_path / "deploy")
    instance = Reader(tmp_path)
    yield instance
    instance.close()


def test_tutorial_leads_to_a_monitored_cluster_with_an_edge_site(reader):
    node = reader.start("make up")
    reader.run("nats stream add")
    node.press_ctrl_c()

    cluster = reader.start("make cluster")
    reader.run("--replicas 3")

    reader.repeat("natsfleet status")
    [(port, path)] = re.findall(r"<http://127\.0\.0\.1:(\d+)(/\w+)>", PAGE)
    assert get_page(port, path).status == 200
    prometheus = reader.start("prometheus --config.file")
    reader.repeat("natsfleet_healthy")

    reader.run("kill -9")
    reader.repeat("natsfleet status")
    reader.run("second order")
    reader.repeat("ALERTS")
    cluster.press_ctrl_c()
    cluster = reader.start("make cluster")
    reader.repeat("nats stream info")

    reader.run("natsfleet edge add")
    edge = reader.start("join-shop")
    reader.run("door opened")
    reader.repeat("nats stream get")
    reader.repeat("natsfleet_leafnode_connected")
    reader.run("natsfleet edge revoke")

    for terminal in (edge, prometheus, cluster):
        terminal.press_ctrl_c()
    assert not reader.remaining
