"""What the tests do with a compose project, whether a Docker engine or the stand-in runs it."""

import json
import os
import secrets
import shutil
from contextlib import ExitStack
from pathlib import Path

from natsfleet.shared.telemetry.boundary import REPORT_FILE_VARIABLE
from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.kit.tools import find_tool
from tests.operations.host import run

ROLLING_UPGRADE = REPOSITORY / "deploy/rolling-upgrade"
_REPORT_VARIABLE = {REPORT_FILE_VARIABLE: "/internal-errors"}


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
    """A project in `folder`, which the real clients run. Volumes persist after `down`.

    The images `natsfleet`, `natsfleet:start-as-root` and `nats:alpine` exist. A subclass has `containers` by service, and
    `start`, `kill`, `restart`, `until_restarted`, `down`, `volume`, `add_image`, `add_release` and `container_ids`.
    """

    def __init__(self, folder):
        super().__init__()
        self.folder, self.name = folder, f"natsfleet-test-{secrets.token_hex(4)}"
        self.environment = {"COMPOSE_PROJECT_NAME": self.name}
        """The operator's shell."""

    def own_tag(self, text):
        """Return the name under which the engine has an image."""
        return text

    def run(self, *command, fails=False, **variables):
        return run(*command, cwd=self.folder, fails=fails, **self.environment | variables)

    def compose(self, *arguments, **options):
        return self.run("docker", "compose", *arguments, **options)

    def rolling_upgrade(self, *flags, **options):
        return self.run(ROLLING_UPGRADE, "compose", *map(self.own_tag, flags), **options)

    def check_out(self, source=REPOSITORY):
        """Give the project the deployment files of a checkout, as `git checkout` would."""
        shutil.rmtree(self.folder / "deploy", ignore_errors=True)
        shutil.copytree(source / "deploy", self.folder / "deploy")
        shutil.copy(source / "docker-compose.yml", self.folder)
        (self.folder / "local/edge").mkdir(parents=True, exist_ok=True)
        additions = f"environment: {json.dumps(_REPORT_VARIABLE)}\n    volumes: {json.dumps([_report_mount()])}"
        nodes = self.folder / "deploy/compose/nodes.yml"
        image = f"image: {self.own_tag('natsfleet')}\n    {additions}\n"
        nodes.write_text(nodes.read_text().replace("image: natsfleet\n", image))

    def up(self, config=None, *, waits=True):
        """Start the project. `config` replaces its files."""
        if config is not None:
            services = {name: self._adapt(service) for name, service in config["services"].items()}
            volumes = {name: {} for name in config.get("volumes", ())}
            (self.folder / "compose.json").write_text(json.dumps({"services": services, "volumes": volumes}))
            (self.folder / ".env").write_text("COMPOSE_FILE=compose.json\n")
        self.compose("up", "--detach", "--no-build")
        if waits:
            self.until_healthy(*(name for name, container in self.containers.items() if container.health_check))

    def _adapt(self, service):
        """Keep the checkout's own settings out of a service, and let it report internal errors to the test."""
        mounts = [_report_mount()]
        for mount in service.get("volumes", ()):
            if (source := Path(mount["source"])).is_relative_to(REPOSITORY / "local"):
                (source := self.folder / source.relative_to(REPOSITORY)).mkdir(parents=True, exist_ok=True)
            mounts.append(mount | {"source": str(source)})
        kept = {key: value for key, value in service.items() if key not in ("build", "profiles")}
        variables = service.get("environment", {}) | _REPORT_VARIABLE
        return kept | {"image": self.own_tag(service["image"]), "environment": variables, "volumes": mounts}

    def stop(self, *names):
        self.compose("stop", *names)

    def until_healthy(self, *names):
        for name in names:
            eventually_blocking(self.containers[name].is_healthy, what=f"{name} to be healthy")

    def until_completed(self, name):
        assert self.containers[name].wait() == 0, self.containers[name].logs()

    def assert_up_changes_nothing(self):
        before = self.container_ids()
        self.up()
        assert self.container_ids() == before


def _report_mount():
    return {
        "type": "bind",
        "source": os.environ[REPORT_FILE_VARIABLE],
        "target": _REPORT_VARIABLE[REPORT_FILE_VARIABLE],
    }
