"""Nodes of the compose project in the current directory."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from services.tools.command import CommandError
from services.tools.upgrade.deployment import Node, run
from services.tools.upgrade.identity import fetch_varz, mismatch, parse_varz

NODE_LABEL: Final = "natsfleet.node"
MONITORING_PORT: Final = 8222


class _Container(NamedTuple):
    image: str
    command: list[str]
    environment: list[str]
    status: str


class Compose:
    """A Docker Compose `Deployment`.

    It retags the services' image, so a later `docker compose up` keeps the new build.
    """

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

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Run `natsfleet admin` in the container, whose environment holds the system credentials."""
        return run("docker", "compose", "exec", "-T", node.handle, "natsfleet", "admin", *arguments)

    def stop(self, node: Node) -> None:
        """Stop the containers through lame duck mode. Tag the old image so that it is not pruned."""
        for container in run("docker", "compose", "ps", "--all", "--quiet", node.handle).split():
            image = _inspect(container).image
            run("docker", "tag", image, f"natsfleet-rollback:{image.rpartition(':')[2][:12]}")
        run("docker", "compose", "stop", *self._node_services(node))

    def start(self, node: Node, build: str) -> None:
        """Recreate the node's containers."""
        run("docker", "tag", build, self._services[node.handle]["image"])
        run(
            "docker",
            "compose",
            "up",
            "--detach",
            "--no-deps",
            "--no-build",
            "--force-recreate",
            *self._node_services(node),
        )

    def release(self, node: Node) -> None:
        """Compose has all that a start needs."""

    def exit_report(self, node: Node) -> str:
        """Report exited containers, including those that Docker is restarting."""
        exited = [name for name in self._node_services(node) if self._container(name).status != "running"]
        return f"see `docker compose logs {' '.join(exited)}`" if exited else ""

    def _node_services(self, node: Node) -> list[str]:
        return [
            name for name, service in self._services.items() if service.get("labels", {}).get(NODE_LABEL) == node.handle
        ]

    def _container(self, service: str) -> _Container:
        ids = run("docker", "compose", "ps", "--all", "--quiet", service).split()
        if len(ids) != 1:
            raise CommandError(f"service {service} has {len(ids)} containers, expected one")
        return _inspect(ids[0])


def _inspect(container: str) -> _Container:
    [details] = json.loads(run("docker", "inspect", container))
    return _Container(details["Image"], details["Config"]["Cmd"], details["Config"]["Env"], details["State"]["Status"])
