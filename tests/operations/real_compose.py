"""Runs a compose project on a Docker engine on this host, for `make test-docker`. The tests use fixed ports."""

import json
import os
import secrets
import subprocess
from functools import cache
from pathlib import Path

from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.operations.compose_project import ROLLING_UPGRADE, ComposeProject
from tests.operations.host import derived_build, run

# The tests move tags, so they have a repository of their own.
REPOSITORY_NAME = "natsfleet-test"
_CLIENT_ENVIRONMENT = {name: value for name, value in os.environ.items() if name.startswith(("DOCKER_", "HOME"))}


def docker(*args):
    result = subprocess.run(["docker", *map(str, args)], capture_output=True, text=True)
    assert result.returncode == 0, f"docker {args}: {result.stderr}"
    return result.stdout.strip()


@cache
def build_image(*flags):
    bases = [f"--build-arg={name}" for name in ("BUILDER_IMAGE", "RUNTIME_IMAGE") if name in os.environ]
    return docker("build", "--quiet", *bases, *flags, "--file", REPOSITORY / "deploy/Dockerfile", REPOSITORY)


def own_tag(text):
    return text.replace("natsfleet", REPOSITORY_NAME, 1)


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
        super().__init__()
        self.folder, self._name = folder, f"natsfleet-test-{secrets.token_hex(4)}"
        self._file, self._services = folder / "compose.json", {}
        docker("tag", build_image(), REPOSITORY_NAME)
        docker("tag", build_image("--target=start-as-root"), f"{REPOSITORY_NAME}:start-as-root")
        self.callback(self.down, "--volumes")

    def _compose(self, *args):
        return docker("compose", "--file", self._file, *args)

    def _write(self, path, config):
        services = {}
        for name, service in config["services"].items():
            kept = {key: value for key, value in service.items() if key not in ("build", "profiles")}
            services[name] = kept | {"image": own_tag(service["image"])}
        volumes = {name: {} for name in config.get("volumes", ())}
        path.write_text(json.dumps({"name": self._name, "services": services, "volumes": volumes}))

    @property
    def containers(self):
        return {name: RealContainer(f"{self._name}-{name}-1") for name in self._services}

    def container_ids(self):
        return {name: container.inspect()["Id"] for name, container in self.containers.items()}

    def volume(self, name):
        labels = (f"--label=com.docker.compose.project={self._name}", f"--label=com.docker.compose.volume={name}")
        volume = docker("volume", "create", *labels, f"{self._name}_{name}")
        return Path(docker("volume", "inspect", "--format={{.Mountpoint}}", volume))

    def add_image(self, tag, **changes):
        context = derived_build(self.folder / tag.replace(":", "-"), **changes)
        script = "import services; print(services.__path__[0])"
        package = docker("run", "--rm", REPOSITORY_NAME, "python", "-c", script)
        (context / "Dockerfile").write_text(f"FROM {REPOSITORY_NAME}\nCOPY services {package}\n")
        (context / ".dockerignore").write_text("**/*.so\n**/__pycache__\n")
        docker("build", "--quiet", "--tag", own_tag(tag), context)

    def up(self, config=None, *, waits=True):
        if config is not None:
            self._services = config["services"]
            self._write(self._file, config)
        self._compose("up", "--detach", "--no-build")
        if waits:
            self.until_healthy(*(name for name, container in self.containers.items() if container.health_check))

    def start(self, name):
        docker("start", f"{self._name}-{name}-1")

    def stop(self, *names):
        self._compose("stop", *names)

    def kill(self, *names):
        self._compose("kill", *names)

    def restart(self, name):
        docker("restart", f"{self._name}-{name}-1")

    def until_restarted(self, *names):
        eventually_blocking(lambda: all(self.containers[name].inspect()["RestartCount"] for name in names), within_s=30)

    def down(self, *flags):
        if self._file.exists():
            print(self._compose("logs", "--tail=30"))
            self._compose("kill")
            self._compose("down", "--remove-orphans", *flags)

    def rolling_upgrade(self, *flags, config=None, fails=False):
        path = self._file
        if config is not None:
            self._write(path := self.folder / "other.json", config)
        environment = _CLIENT_ENVIRONMENT | {"COMPOSE_FILE": str(path)}
        return run(ROLLING_UPGRADE, "compose", *map(own_tag, flags), cwd=self.folder, fails=fails, **environment)
