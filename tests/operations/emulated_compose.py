"""A compose project on the stand-in for the Docker engine. COMPOSE_PROGRAM can name another release of Compose."""

import os

from tests.kit.eventually import eventually_blocking
from tests.kit.tools import find_tool
from tests.operations.compose_project import ComposeProject
from tests.operations.engine import SERVICE_LABEL, Engine
from tests.operations.host import derived_build, installed_build
from tests.operations.image import Image


class EmulatedCompose(ComposeProject):
    def __init__(self, folder):
        super().__init__(folder)
        self.callback(self._check_engine)
        self._engine = engine = self.enter_context(Engine(folder / "engine"))
        self.networks, build = engine.networks, installed_build()
        engine.add_image("natsfleet", Image(build))
        engine.add_image("natsfleet:start-as-root", Image(build, target="start-as-root"))
        engine.add_image("nats:alpine", Image(build, is_official=True))
        (client := folder / "client/cli-plugins").mkdir(parents=True)
        (client / "docker-compose").symlink_to(os.environ.get("COMPOSE_PROGRAM") or find_tool("docker-compose"))
        (client.parent / "docker").symlink_to(find_tool("docker"))
        self.environment |= {"DOCKER_HOST": engine.url, "DOCKER_CONFIG": str(client.parent)}
        self.environment["PATH"] = f"{client.parent}:{os.environ['PATH']}"

    def _check_engine(self):
        assert not self._engine.failures, "\n".join(self._engine.failures)

    @property
    def _records(self):
        records = list(self._engine.records.values())
        return {
            each.labels[SERVICE_LABEL]: each
            for each in records
            if each.labels.get("com.docker.compose.oneoff") == "False"
        }

    @property
    def containers(self):
        return {name: record.container for name, record in self._records.items()}

    def container_ids(self):
        return {name: record.id for name, record in self._records.items()}

    def interface(self, name):
        return self._engine.interface(self._records[name])

    def volume(self, name):
        return self._engine.volume(f"{self.name}_{name}")

    def add_image(self, tag, **changes):
        """Add an image that differs from `natsfleet` as `derived_build` describes."""
        self._engine.add_image(tag, Image(derived_build(self.folder / f"image-{tag.replace(':', '-')}", **changes)))

    def remove_image(self, tag):
        self._engine.remove_image(tag)

    def add_release(self, tag, build, source):
        """Add the image of an earlier release, from its installed build and its checkout."""
        self._engine.add_image(tag, Image(build, source=source))

    def up(self, config=None, **options):
        if config is not None:
            self._engine.hostnames = {name: service.get("hostname", "") for name, service in config["services"].items()}
        super().up(config, **options)

    def until_healthy(self, *names):
        """A health check starts Python, so none runs before the server has opened a port."""
        for container in (self.containers[name] for name in names):
            eventually_blocking(lambda each=container: each.is_listening or not each.is_running, what="an open port")
        super().until_healthy(*names)

    def start(self, name):
        self._engine.start(self._records[name])

    def kill(self, *names):
        for name in names:
            self._engine.kill(self._records[name])

    def restart(self, name):
        """Like `docker restart`, give the container a new network namespace. Others stay in the old one."""
        self._engine.stop(self._records[name])
        self.networks.replace(self.interface(name))
        self.start(name)

    def until_restarted(self, *names):
        """Wait until the containers have exited by themselves, and apply their restart policy."""
        for container, name in ((self.containers[name], name) for name in names):
            assert container.wait(30) != 0 and container.host_config["RestartPolicy"]["Name"] == "unless-stopped"
            self.start(name)

    def down(self):
        self._engine.remove_all()
