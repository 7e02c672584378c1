"""Runs a compose project on a Docker engine on this host, for `make test-docker`. The tests use fixed ports."""

import json
import os
import subprocess
from functools import cache
from pathlib import Path

from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.operations.compose_project import ComposeProject
from tests.operations.host import derived_build, run

# The tests move tags, so they have a repository of their own.
REPOSITORY_NAME = "natsfleet-test"
_CLIENT_ENVIRONMENT = {name: value for name, value in os.environ.items() if name.startswith(("DOCKER_", "HOME"))}


def docker(*args):
    result = subprocess.run(["docker", *map(str, args)], capture_output=True, text=True)
    assert result.returncode == 0, f"docker {args}: {result.stderr}"
    return result.stdout.strip()


@cache
def build_image(*flags, source=REPOSITORY):
    bases = [f"--build-arg={name}" for name in ("BUILDER_IMAGE", "RUNTIME_IMAGE") if name in os.environ]
    return docker("build", "--quiet", *bases, *flags, "--file", source / "deploy/Dockerfile", source)


class RealContainer:
    def __init__(self, name):
        self._name = name

    def inspect(self):
        return json.loads(docker("inspect", self._name))[0]

    @property
    def health_check(self):
        test = (self.inspect()["Config"].get("Healthcheck") or {}).get("Test") or ["NONE"]
        return ["sh", "-c"] * (test[0] == "CMD-SHELL") + test[1:]

    def logs(self):
        return run("docker", "logs", self._name, **_CLIENT_ENVIRONMENT)

    def wait(self, timeout_s=90):
        eventually_blocking(lambda: not self.inspect()["State"]["Running"], within_s=timeout_s)
        return self.inspect()["State"]["ExitCode"]

    def execute(self, *command):
        return subprocess.run(["docker", "exec", self._name, *command], capture_output=True, text=True)

    def is_healthy(self):
        return self.execute(*self.health_check).returncode == 0

    def was_out_of_memory(self):
        return self.inspect()["State"]["OOMKilled"]


class RealCompose(ComposeProject):
    def __init__(self, folder):
        super().__init__(folder)
        self.environment |= _CLIENT_ENVIRONMENT
        docker("tag", build_image(), REPOSITORY_NAME)
        docker("tag", build_image("--target=start-as-root"), f"{REPOSITORY_NAME}:start-as-root")
        self.callback(self.down, "--volumes")

    def own_tag(self, text):
        return text.replace("natsfleet", REPOSITORY_NAME, 1)

    @property
    def containers(self):
        labels = (f"--filter=label=com.docker.compose.{text}" for text in (f"project={self.name}", "oneoff=False"))
        names = docker("ps", "--all", *labels, '--format={{.Label "com.docker.compose.service"}}').split()
        return {name: RealContainer(f"{self.name}-{name}-1") for name in names}

    def container_ids(self):
        return {name: container.inspect()["Id"] for name, container in self.containers.items()}

    def volume(self, name):
        labels = (f"--label=com.docker.compose.project={self.name}", f"--label=com.docker.compose.volume={name}")
        volume = docker("volume", "create", *labels, f"{self.name}_{name}")
        return Path(docker("volume", "inspect", "--format={{.Mountpoint}}", volume))

    def add_image(self, tag, **changes):
        context = derived_build(self.folder / tag.replace(":", "-"), **changes)
        script = "import natsfleet; print(natsfleet.__path__[0])"
        package = docker("run", "--rm", REPOSITORY_NAME, "python", "-c", script)
        (context / "Dockerfile").write_text(f"FROM {REPOSITORY_NAME}\nCOPY natsfleet {package}\n")
        (context / ".dockerignore").write_text("**/*.so\n**/__pycache__\n")
        docker("build", "--quiet", "--tag", self.own_tag(tag), context)

    def add_release(self, tag, build, source):
        docker("tag", build_image(source=source), self.own_tag(tag))

    def start(self, name):
        docker("start", f"{self.name}-{name}-1")

    def kill(self, *names):
        self.compose("kill", *names)

    def restart(self, name):
        docker("restart", f"{self.name}-{name}-1")

    def until_restarted(self, *names):
        eventually_blocking(lambda: all(self.containers[name].inspect()["RestartCount"] for name in names), within_s=30)

    def down(self, *flags):
        if self.containers:
            print(self.compose("--profile=*", "logs", "--tail=30"))
            self.compose("--profile=*", "kill")
            self.compose("--profile=*", "down", "--remove-orphans", *flags)
