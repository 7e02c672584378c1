"""What the tests do with a compose project, whether a Docker engine or the stand-in runs it."""

import json
from contextlib import ExitStack

from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.kit.tools import find_tool
from tests.operations.host import run

ROLLING_UPGRADE = REPOSITORY / "deploy/rolling-upgrade"


def compose_config(*overrides, profiles=(), **environment):
    """Return the shipped project as Compose reads it."""
    files = [f"--file={name}" for name in ("docker-compose.yml", *(f"deploy/compose/{item}.yml" for item in overrides))]
    return _read_config([*files, *(f"--profile={name}" for name in profiles)], REPOSITORY, environment)


def config_of(folder, **services):
    """Return a project with these services as Compose reads it. Their mounts are in the short syntax."""
    sources = {mount.partition(":")[0] for service in services.values() for mount in service.get("volumes", ())}
    volumes = {name: {} for name in sources if name[0] not in "./"}
    (folder / "own.json").write_text(json.dumps({"services": services, "volumes": volumes}))
    return _read_config(["--file=own.json", "--project-name=own"], folder, {})


def _read_config(flags, folder, environment):
    command = [find_tool("docker-compose"), *flags, "--env-file=/dev/null", "config", "--format=json"]
    return json.loads(run(*command, cwd=folder, **environment))


class ComposeProject(ExitStack):
    """The images `natsfleet`, `natsfleet:start-as-root` and `nats:alpine` exist. Volumes persist after `down`.

    A subclass has `containers` by service, and `up`, `start`, `stop`, `kill`, `restart`, `until_restarted`, `down`,
    `volume`, `add_image`, `container_ids` and `rolling_upgrade`.
    """

    def until_healthy(self, *names):
        for name in names:
            eventually_blocking(self.containers[name].is_healthy, what=f"{name} to be healthy")

    def until_completed(self, name):
        assert self.containers[name].wait() == 0, self.containers[name].logs()
