"""The compose project in the current directory: its services, its containers, and the commands that act on them."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping
from functools import cache
from itertools import islice, permutations
from typing import Final, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.upgrade import compose_files
from natsfleet.tools.upgrade.compose_definition import (
    Container,
    ContainerConfig,
    Service,
    Surroundings,
    get_environment,
    get_labels,
    get_mounts,
    read_definition,
)
from natsfleet.tools.upgrade.deployment import run, try_run

_LABEL: Final = "com.docker.compose."
_ORDERS_MAX: Final = 32
"""Each order of a service's mounts that is tried costs a run of Compose."""
_NEEDS_NETWORK: Final = ("depends_on", "dns", "extra_hosts", "hostname", "links", "networks", "ports")
_NOT_FOR_ONE_RUN: Final = (*_NEEDS_NETWORK, "build", "container_name", "healthcheck", "labels", "restart")
# A command that names only some services must never remove the containers of the others.
_SETTINGS: Final = {"COMPOSE_REMOVE_ORPHANS": "false", "COMPOSE_IGNORE_ORPHANS": "true"}


class _Volume(TypedDict, total=False):
    name: str


class _Config(TypedDict, total=False):
    """The output of `docker compose config`."""

    name: str
    services: dict[str, Service]
    volumes: dict[str, _Volume]
    networks: object


def has_image(image: str) -> bool:
    """Return whether the engine has an image. Raise CommandError if it cannot tell."""
    result = try_run("docker", "image", "inspect", "--format={{.Id}}", "--", image)
    if result.returncode and not re.search("(?i)no such image|image not known", result.stderr):
        raise CommandError(f"cannot inspect the image {image}: {result.stderr.strip()}")
    return not result.returncode


@cache
def inspect_image(image_id: str) -> ContainerConfig:
    """Return an image's defaults."""
    config: ContainerConfig = json.loads(run("docker", "image", "inspect", image_id))[0]["Config"]
    return config


def _vary_mount_order(service: Service) -> Iterator[Service]:
    """Yield the service, and then its variants with one mount in another place."""
    yield service
    mounts = get_mounts(service)
    for source, target in permutations(reversed(range(len(mounts))), 2):
        moved = list(mounts)
        moved.insert(target, moved.pop(source))
        yield service | {"volumes": moved}


class ComposeProject:
    """`services` are the definitions to aim at: those of the project's files, until `aim_at` replaces some."""

    def __init__(self) -> None:
        self._files = compose_files.list_project_files()
        self._named_files = self._files if compose_files.has_override() else []
        """Replaces COMPOSE_FILE, which may name the override file of a rollback."""
        self._config: _Config = json.loads(self.compose("config", "--format", "json"))
        self.name = self._config["name"]
        self.services: dict[str, Service] = dict(self._config["services"])
        self._hashes: dict[str, str] = {}

    def compose(self, *arguments: str, config: _Config | None = None) -> str:
        """Run `docker compose` on the project's files, or on `config`, which is not written to disk."""
        environment = (
            os.environ | _SETTINGS | ({"COMPOSE_FILE": ":".join(self._named_files)} if self._named_files else {})
        )
        source = ["--file=-", f"--project-name={self.name}"] if config else []
        stdin = json.dumps(config) if config else ""
        return run("docker", "compose", *source, *arguments, environment=environment, stdin=stdin)

    def containers(self) -> dict[str, Container]:
        """Return each service's container, also of a service that the files no longer have."""
        filters = (f"--filter=label={_LABEL}project={self.name}", f"--filter=label={_LABEL}oneoff=False")
        ids = run("docker", "ps", "--all", "--quiet", *filters).split()
        found: list[Container] = json.loads(run("docker", "container", "inspect", *ids)) if ids else []
        # An interrupted `up` can leave both the old and the new container.
        found.sort(key=lambda container: container["State"]["Status"] == "running")
        return {get_labels(container)[f"{_LABEL}service"]: container for container in found}

    def read_definition(self, containers: Mapping[str, Container], name: str) -> Service:
        """Return the service that a container was created from."""
        if name in self.services and self.was_created_from(containers, name, self.services[name]):
            return self.services[name]
        around = Surroundings(
            image=inspect_image(self.find_image(containers[name])),
            volume_keys={volume.get("name", key): key for key, volume in self._config.get("volumes", {}).items()},
            services={container["Id"]: service for service, container in containers.items()},
        )
        service = read_definition(containers[name], self.services.get(name, {}), around)
        # The order of the mounts is part of the hash, but the engine does not keep it.
        candidates = islice(_vary_mount_order(service), _ORDERS_MAX)
        return next((each for each in candidates if self.was_created_from(containers, name, each)), service)

    def was_created_from(self, containers: Mapping[str, Container], name: str, service: Service) -> bool:
        """Compare the hashes by which Compose decides whether to recreate a container."""
        holder = containers.get(str(service.get("network_mode")).removeprefix("service:"))
        if holder is not None:  # Compose resolves this reference before it computes the hash.
            service = service | {"network_mode": f"container:{holder['Id']}"}
        if (key := json.dumps([name, service])) not in self._hashes:
            # The service may depend on one that the files no longer have.
            absent: dict[str, Service] = {other: {"image": "none"} for other in containers}
            config = self._complete(absent | self.services | {name: service})
            self._hashes[key] = self.compose("config", f"--hash={name}", config=config).split()[-1]
        return self._hashes[key] == get_labels(containers[name]).get(f"{_LABEL}config-hash")

    def list_dropped_files(self, container: Container) -> list[str]:
        """Return the files that a container was created from, and that exist but are not part of the project now."""
        named = get_labels(container).get(f"{_LABEL}project.config_files", "").split(",")
        current = {os.path.realpath(path) for path in (*self._files, compose_files.OVERRIDE_FILE)}
        return [
            os.path.relpath(path) for path in named if os.path.isfile(path) and os.path.realpath(path) not in current
        ]

    def run_once(self, name: str, **options: object) -> str:
        """Run a service with other options in a temporary container without a network, and return its output."""
        service = {option: value for option, value in self.services[name].items() if option not in _NOT_FOR_ONE_RUN}
        config = self._complete({name: service | {"network_mode": "none"} | options})
        config.pop("networks", None)
        return self.compose("--progress=quiet", "run", "--rm", "-T", name, config=config)

    def _complete(self, services: dict[str, Service]) -> _Config:
        """Return the project with these services, and with any volume that only they use."""
        mounts = (mount for service in services.values() for mount in get_mounts(service) if mount["type"] == "volume")
        volumes = {mount["source"]: _Volume(name=mount["source"]) for mount in mounts if "source" in mount}
        return self._config | _Config(services=services, volumes=volumes | self._config.get("volumes", {}))

    def aim_at(self, definitions: Mapping[str, Service | None]) -> None:
        """Replace these services. None stands for one that must not exist."""
        self.services = {name: each for name, each in (self.services | dict(definitions)).items() if each is not None}

    def publish(self) -> bool:
        """Make Compose read `services` from now on. Return whether that takes an override file."""
        own = self._config["services"]
        previous = {name: self.services.get(name) for name in own | self.services}
        shell = {} if self.services == own else self._read_shell()
        has_override = compose_files.write_override(own, previous, set(self._config.get("volumes", ())), shell)
        self._named_files = [*self._files, *[compose_files.OVERRIDE_FILE] * has_override]
        return has_override

    def _read_shell(self) -> dict[str, str]:
        """Ask Compose for the variables that the services may take from the shell or `.env`."""
        names = compose_files.list_referenced_variables().union(*map(get_environment, self.services.values()))
        probe: Service = {"image": "none", "environment": dict.fromkeys(names)}
        config: _Config = json.loads(self.compose("config", "--format=json", config=_Config(services={"probe": probe})))
        return {name: value for name, value in get_environment(config["services"]["probe"]).items() if value}

    def find_image(self, container: Container) -> str:
        """Return a container's image or, if that is gone, the one that its tag names now."""
        tag = container["Config"].get("Image", "")
        if has_image(container["Image"]):
            return container["Image"]
        if has_image(tag):
            return tag
        raise CommandError(f"the image of container {container['Id'][:12]} no longer exists; build {tag} again")
