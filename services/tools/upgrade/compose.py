"""Nodes of the compose project in the current directory."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from services.shared.client.errors import CommandError
from services.shared.telemetry.release import PRODUCT, SERVER_PROGRAM
from services.tools.command import progress
from services.tools.upgrade.deployment import Node, names_config, run
from services.tools.upgrade.identity import fetch_varz, mismatch, parse_varz

NODE_LABEL: Final = "natsfleet.node"
MONITORING_PORT: Final = 8222
LOG_LINES: Final = 15
_UP: Final = ("docker", "compose", "up", "--detach", "--no-build")
_SERVER_PROGRAMS: Final = (PRODUCT, SERVER_PROGRAM, "docker-entrypoint.sh")


class _Container(NamedTuple):
    id: str
    image: str
    command: list[str]
    environment: list[str]
    status: str


class Compose:
    """A Docker Compose `Deployment`.

    `docker compose up` recreates at once all containers whose image is not the one that the services' tag names. That
    tag therefore names the new build only while a node is being created, and when all nodes run it.
    """

    has_shared_build = True

    def __init__(self) -> None:
        self._services = json.loads(run("docker", "compose", "config", "--format", "json"))["services"]

    def nodes(self) -> list[Node]:
        """Return the labelled services that publish a monitoring port."""
        return [
            Node(name, f"http://{port.get('host_ip', '127.0.0.1')}:{port['published']}")
            for name, service in sorted(self._services.items())
            for port in service.get("ports", ())
            if service.get("labels", {}).get(NODE_LABEL) == name and port["target"] == MONITORING_PORT
        ]

    def resolve(self, node: Node, build: str) -> str:
        """Return the image ID."""
        return run("docker", "image", "inspect", "--format", "{{.Id}}", "--", build)

    def current_build(self, node: Node) -> str:
        """Return the running image.

        Fail if this shell would recreate a container differently, such as without its NATS_TOKEN.
        """
        for name in self._node_services(node):
            container, service = self._container(name), self._services[name]
            variables = {key: value for key, value in service.get("environment", {}).items() if value is not None}
            # `compose config` escapes a dollar sign by doubling it.
            changed = [
                key
                for key, value in variables.items()
                if f"{key}={value.replace('$$', '$')}" not in container.environment
            ]
            if changed or container.command != (service.get("command") or container.command):
                raise CommandError(
                    f"{name} was started with a different {', '.join(changed) or 'command'}; "
                    "set NATS_TOKEN, NATS_HOST and COMPOSE_FILE as for `docker compose up`"
                )
        return self._container(node.handle).image

    def check_url(self, node: Node) -> None:
        """Compare the server behind the published port with the container's, which may be on another Docker host."""
        url = f"http://127.0.0.1:{MONITORING_PORT}/varz"
        own = parse_varz(run("docker", "compose", "exec", "-T", node.handle, "natsfleet", "health", url))
        if own.get("server_id") != (varz := fetch_varz(node))["server_id"]:
            raise mismatch(node, varz)

    def version(self, node: Node, build: str) -> str:
        """Query the version in a temporary container."""
        return run("docker", "run", "--rm", "--entrypoint", "natsfleet", build, "version", "--json")

    def check_config(self, node: Node, build: str) -> None:
        """Run `-t` in a temporary container with the mounts and variables of each of the node's containers."""
        for name in self._node_services(node):
            service, container = self._services[name], self._container(name)
            entrypoint = service.get("entrypoint") or []
            arguments = [*entrypoint[1:], *container.command]
            if not names_config(arguments) or (entrypoint and os.path.basename(entrypoint[0]) not in _SERVER_PROGRAMS):
                continue
            values = dict(variable.partition("=")[::2] for variable in container.environment)
            # The values are passed in the environment, because arguments are visible to other users.
            variables = {key: values[key] for key in service.get("environment", {}) if key in values}
            settings = {"workdir": service.get("working_dir"), "user": service.get("user")}
            settings["entrypoint"] = entrypoint[0] if entrypoint else None
            flags = [f"--{flag}={value}" for flag, value in settings.items() if value]
            flags += ["--network=none", f"--volumes-from={container.id}:ro", *(f"--env={key}" for key in variables)]
            docker = shutil.which("docker") or "docker"
            run(docker, "run", "--rm", *flags, build, *arguments, "-t", environment={**os.environ, **variables})

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Run `natsfleet admin` in the container, whose environment holds the system credentials."""
        return run("docker", "compose", "exec", "-T", node.handle, "natsfleet", "admin", *arguments)

    def stop(self, node: Node) -> None:
        """Stop the containers through lame duck mode."""
        for container in run("docker", "compose", "ps", "--all", "--quiet", node.handle).split():
            _keep_image(_inspect(container).image)
        run("docker", "compose", "stop", *self._node_services(node))

    def start(self, node: Node, build: str) -> None:
        """Recreate the node's containers, and leave the tag on `build`."""
        self.set_shared_build(node, build)
        names = self._node_services(node)
        # --no-deps changes the hash of a service in Compose 2, so the next `up` would recreate the node. But without it,
        # Compose would replace another node that this one depends on.
        needs_other_node = any(self._node_of(name) for name in self._dependencies(node))
        if needs_other_node:
            progress(f"  {node.handle} depends on another node, so Compose 2 may recreate it at the next `up`")
        run(*_UP, *["--no-deps"] * needs_other_node, "--force-recreate", *names)

    def set_shared_build(self, node: Node, build: str) -> None:
        """Tag the build, and bring the services that prepare the node up to date with it.

        When Compose 2.26 recreates such a service, it also recreates all that depend on it and are part of that command.
        """
        tag = self._services[node.handle]["image"]
        with suppress(CommandError):  # the tag may have been removed
            _keep_image(self.resolve(node, tag))
        run("docker", "tag", build, tag)
        dependencies = self._dependencies(node)
        if not any(map(self._node_of, dependencies)) and (
            helpers := [name for name in dependencies if self._services[name].get("image") == tag]
        ):
            run(*_UP, *helpers)

    def release(self, node: Node) -> None:
        """Compose has all that a start needs."""

    def exit_report(self, node: Node) -> str:
        """Report exited containers, including those that Docker is restarting."""
        exited = [name for name in self._node_services(node) if self._container(name).status != "running"]
        if not exited:
            return ""
        return "its log ends with:\n" + run("docker", "compose", "logs", "--no-color", f"--tail={LOG_LINES}", *exited)

    def _node_services(self, node: Node) -> list[str]:
        return [name for name in self._services if self._node_of(name) == node.handle]

    def _node_of(self, service: str) -> str:
        return str(self._services[service].get("labels", {}).get(NODE_LABEL, ""))

    def _dependencies(self, node: Node) -> list[str]:
        """Return the other services that the node's services need, directly or not."""
        found = self._node_services(node)
        own = len(found)
        for name in found:
            needed = self._services[name].get("depends_on", ())
            found += [other for other in needed if other in self._services and other not in found]
        return found[own:]

    def _container(self, service: str) -> _Container:
        ids = run("docker", "compose", "ps", "--all", "--quiet", service).split()
        if len(ids) != 1:
            raise CommandError(f"service {service} has {len(ids)} containers, expected one")
        return _inspect(ids[0])


def _keep_image(image: str) -> None:
    """Give an image a tag of its own, so that it is not pruned."""
    run("docker", "tag", image, f"natsfleet-rollback:{image.rpartition(':')[2][:12]}")


def _inspect(container: str) -> _Container:
    [details] = json.loads(run("docker", "inspect", container))
    config = details["Config"]
    return _Container(container, details["Image"], config["Cmd"] or [], config["Env"], details["State"]["Status"])
