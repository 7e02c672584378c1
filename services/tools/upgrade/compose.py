"""Nodes of the compose project in the current directory."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, cast

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.telemetry.release import PRODUCT, SERVER_PROGRAM
from natsfleet.tools.command import progress
from natsfleet.tools.upgrade import compose_files, kept_definitions
from natsfleet.tools.upgrade.compose_definition import (
    Container,
    Service,
    describe_differences,
    find_risks,
    get_labels,
    get_mounts,
    get_ports,
)
from natsfleet.tools.upgrade.compose_project import ComposeProject, has_image, inspect_image
from natsfleet.tools.upgrade.deployment import (
    LOCAL_NODE_VARIABLE,
    Completed,
    DefinitionChanges,
    Deployment,
    Node,
    Varz,
    names_config,
    run,
    try_run,
)
from natsfleet.tools.upgrade.identity import mismatch, parse_varz
from natsfleet.tools.upgrade.journal import KeptDefinitions
from natsfleet.tools.upgrade.risks import Risk

NODE_LABEL: Final = "natsfleet.node"
MONITORING_PORT: Final = 8222
LOG_LINES: Final = 15
_UP: Final = ("up", "--detach", "--no-build")
_SERVER_PROGRAMS: Final = (PRODUCT, SERVER_PROGRAM, "docker-entrypoint.sh")


class Compose(Deployment):
    """A Docker Compose `Deployment`.

    `docker compose up` recreates at once all containers whose image is not the one that the services' tag names. That
    tag therefore names the new build only while a node is being created, and when all nodes run it.
    """

    has_shared_build = True
    checks_in_running_environment = False

    def __init__(self) -> None:
        self._project = ComposeProject()
        self._is_rollback = False

    def nodes(self) -> list[Node]:
        """Return the labelled services that publish a monitoring port, both now and in the files."""
        containers, nodes = self._project.containers(), []
        for name, service in sorted(self._project.services.items()):
            ports = [port for port in get_ports(service) if port["target"] == MONITORING_PORT]
            if _node_of(service) != name or not ports:
                continue
            if name in containers:
                bindings = (containers[name]["HostConfig"].get("PortBindings") or {}).get(f"{MONITORING_PORT}/tcp", ())
                ports = [port for port in ports if port.get("published") in [each["HostPort"] for each in bindings]]
            if not ports:
                raise CommandError(
                    f"the files move the monitoring port of {name}; publish the old and the new one first"
                )
            nodes.append(Node(name, f"http://{ports[0].get('host_ip', '127.0.0.1')}:{ports[0]['published']}"))
        if nodes and not containers:
            raise CommandError(
                f"the project {self._project.name!r} has no containers; run the command in the directory and with the "
                "COMPOSE_PROJECT_NAME of `docker compose up`"
            )
        return nodes

    def resolve(self, node: Node, build: str) -> str:
        """Return the image ID."""
        return run("docker", "image", "inspect", "--format", "{{.Id}}", "--", build)

    def current_build(self, node: Node) -> str:
        """Return the running image."""
        return self._container(node.handle)["Image"]

    def has_build(self, build: str) -> bool:
        """The containerd image store can drop a running image when its tag is rebuilt."""
        return has_image(build)

    def compare_definition(self, node: Node) -> DefinitionChanges:
        """Compare the node's containers with their services, as Compose does before it recreates one."""
        project, lines, risks = self._project, list[str](), list[Risk]()
        containers = project.containers()
        running = self._read_running(containers, node)
        for name in dict.fromkeys((*self._node_services(node), *running)):
            old, new = running.get(name), project.services.get(name)
            if old is None or new is None:
                found = ["service added" if old is None else "service removed"]
            elif project.was_created_from(containers, name, new):
                continue
            else:
                found = describe_differences(old, new)
                risks += find_risks(old, new)
                if not project.was_created_from(containers, name, old) and not self._is_rollback:
                    found.append("Compose sees further differences, which a rollback may not restore")
            lines += [text if name == node.handle else f"{name}: {text}" for text in found]
        if lines and node.handle in containers and (dropped := project.list_dropped_files(containers[node.handle])):
            text = f"the node was started with {', '.join(dropped)}, which COMPOSE_FILE does not name in this shell"
            risks = [Risk("COMPOSE_FILE", text), *risks]
        return DefinitionChanges(lines, risks)

    def keep_definitions(self, *, outdated: KeptDefinitions | None) -> KeptDefinitions | None:
        """Keep the running definitions, unless they are those of the files."""
        services, running = self._project.services, self._read_running(self._project.containers())
        previous: dict[str, Service | None] = {name: old for name, old in running.items() if old != services.get(name)}
        previous |= {name: None for name, service in services.items() if _node_of(service) and name not in running}
        first = self._container(self.nodes()[0].handle)
        if outdated is not None:
            kept_definitions.remove(outdated, image=self._project.find_image(first))
        return kept_definitions.keep(previous, first, image=self._project.find_image(first)) if previous else None

    def use_previous_definitions(self, kept: KeptDefinitions | None) -> None:
        """Aim at the kept definitions, and at the running ones of the services that the last change left alone."""
        project, running = self._project, self._read_running(self._project.containers())
        previous: kept_definitions.Definitions = {}
        if kept is not None:
            container = next(each for each in project.containers().values() if NODE_LABEL in get_labels(each))
            previous = kept_definitions.read(kept, image=project.find_image(container))
        # Without kept definitions, a service that has no container was added to the files. A node itself cannot be.
        added = [name for name, each in project.services.items() if _node_of(each) not in ("", name) and kept is None]
        project.aim_at(dict.fromkeys(added) | running | dict(previous))
        self._is_rollback = True

    def publish_definitions(self) -> None:
        """Write or remove the override file of a rollback."""
        if not self._project.publish():
            return
        override = compose_files.OVERRIDE_FILE
        if override in os.environ.get("COMPOSE_FILE", override):
            advice = "`.env` names it, so `docker compose up` changes nothing, unless you give it -f"
        else:
            advice = (
                f"Add `:{override}` to this shell's COMPOSE_FILE, or `docker compose up` replaces all nodes at once"
            )
        progress(f"The compose files differ from the nodes' definitions, which {override} now holds. {advice}.")

    def check_url(self, node: Node, varz: Varz) -> None:
        """Compare the server behind the published port with the container's, which may be on another Docker host."""
        response = self.read_page(node, "/varz")
        if response.status != 200:
            raise CommandError(f"cannot read /varz in the container of {node.handle}: {response.text}")
        if parse_varz(response.text).get("server_id") != varz["server_id"]:
            raise mismatch(node, varz)

    def health(self, node: Node, argument: str) -> Completed:
        """Run the command in the container."""
        return try_run(*self._in_container(node, PRODUCT, "health", argument))

    def version(self, node: Node, build: str) -> str:
        """Query the version in a temporary container, or in the node's own if its image is gone."""
        if not has_image(build) and self.current_build(node) == build:
            return run(*self._in_container(node, PRODUCT, "version", "--json"))
        return run("docker", "run", "--rm", "--network=none", "--entrypoint", "natsfleet", build, "version", "--json")

    def check_config(self, node: Node, build: str, flag: str) -> str:
        """Check each of the node's services in a temporary container that has its definition, but writes nothing."""
        outputs = []
        for name in self._node_services(node):
            service = self._project.services[name]
            entrypoint = cast("list[str]", service.get("entrypoint") or [])
            default = [] if entrypoint else inspect_image(build).get("Cmd") or []
            command = cast("list[str]", service.get("command") or default)
            is_server = not entrypoint or os.path.basename(entrypoint[0]) in _SERVER_PROGRAMS
            if is_server and names_config([*entrypoint[1:], *command]):
                mounts = [mount | {"read_only": mount["type"] != "tmpfs"} for mount in get_mounts(service)]
                outputs.append(self._project.run_once(name, image=build, command=[*command, flag], volumes=mounts))
        return outputs[0] if outputs else ""

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Run `natsfleet admin` in the container."""
        return run(*self._in_container(node, PRODUCT, "admin", *arguments))

    def secret(self, node: Node, build: str, arguments: Sequence[str], *, stdin: str) -> str:
        """Run `natsfleet secret` like the service that generates the secrets, because only that may write them."""
        if not (helpers := self._helpers(node)):
            raise CommandError(f"{node.handle} does not depend on a service that runs `natsfleet init`")
        if not has_image(build):
            raise CommandError(f"the image {build} no longer exists; first give the nodes another with --to")
        return self._project.run_once(helpers[0], image=build, entrypoint=[PRODUCT, "secret"], command=list(arguments))

    def host_path(self, node: Node, path: str) -> str:
        """Return the file that a bind mount shows at `path`."""
        mounts = get_mounts(self._read_running(self._project.containers(), node)[node.handle])
        covering = [mount for mount in mounts if f"{path}/".startswith(f"{mount['target'].rstrip('/')}/")]
        mount = max(covering, key=lambda each: len(each["target"]), default=None)
        return mount["source"] + path.removeprefix(mount["target"]) if mount and mount["type"] == "bind" else ""

    def stop(self, node: Node) -> None:
        """Stop the containers through lame duck mode, first those that use the network of another."""
        containers = self._node_containers(self._project.containers(), node)
        for container in containers.values():
            _keep_image(container["Image"])
        for is_role in (True, False):
            if ids := [each["Id"] for name, each in containers.items() if (name != node.handle) == is_role]:
                run("docker", "stop", *ids)

    def start(self, node: Node, build: str) -> None:
        """Recreate the node's containers, and leave the tag on `build`."""
        self.set_shared_build(node, build)
        names = self._node_services(node)
        containers = self._node_containers(self._project.containers(), node)
        if obsolete := [each["Id"] for name, each in containers.items() if name not in names]:
            run("docker", "rm", *obsolete)
        # --no-deps changes the hash of a service in Compose 2, so the next `up` would recreate the node. But without it,
        # Compose would replace another node that this one depends on.
        needs_other_node = any(_node_of(self._project.services[name]) for name in self._dependencies(node))
        if needs_other_node:
            progress(f"  {node.handle} depends on another node, so Compose 2 may recreate it at the next `up`")
        self._project.compose(*_UP, *["--no-deps"] * needs_other_node, "--force-recreate", *names)

    def set_shared_build(self, node: Node, build: str) -> None:
        """Tag the build, and bring the services that prepare the node up to date with it.

        When Compose 2.26 recreates such a service, it also recreates all that depend on it and are part of that command.
        """
        if not has_image(build):
            progress(f"The image {build} no longer exists, so `docker compose up` would replace the nodes that run it.")
            return
        tag = str(self._project.services[node.handle]["image"])
        with suppress(CommandError):  # the tag may have been removed
            _keep_image(self.resolve(node, tag))
        run("docker", "tag", build, tag)
        project, containers = self._project, self._project.containers()
        if outdated := [
            name
            for name in self._helpers(node)
            if name not in containers
            or containers[name]["Image"] != build
            or not project.was_created_from(containers, name, project.services[name])
        ]:
            project.compose(*_UP, *outdated)

    def exit_report(self, node: Node) -> str:
        """Report exited containers, including those that Docker is restarting."""
        containers = self._node_containers(self._project.containers(), node)
        if not (exited := [name for name, each in containers.items() if each["State"]["Status"] != "running"]):
            return ""
        return "its log ends with:\n" + self._project.compose("logs", "--no-color", f"--tail={LOG_LINES}", *exited)

    def _in_container(self, node: Node, *command: str) -> list[str]:
        return ["docker", "exec", f"--env={LOCAL_NODE_VARIABLE}=*", self._container(node.handle)["Id"], *command]

    def _read_running(self, containers: Mapping[str, Container], node: Node | None = None) -> dict[str, Service]:
        """Return the definitions of one node's containers, or of all nodes and the services that prepare them."""
        if node is not None:
            names = list(self._node_containers(containers, node))
        else:
            helpers = {name for each in self.nodes() for name in self._helpers(each)}
            names = [name for name, each in containers.items() if NODE_LABEL in get_labels(each) or name in helpers]
        return {name: self._project.read_definition(containers, name) for name in names}

    def _node_containers(self, containers: Mapping[str, Container], node: Node) -> dict[str, Container]:
        return {name: each for name, each in containers.items() if get_labels(each).get(NODE_LABEL) == node.handle}

    def _node_services(self, node: Node) -> list[str]:
        return [name for name, service in self._project.services.items() if _node_of(service) == node.handle]

    def _helpers(self, node: Node) -> list[str]:
        """Return the services that run the node's image before it starts."""
        services, dependencies = self._project.services, self._dependencies(node)
        if any(_node_of(services[name]) for name in dependencies):
            return []
        return [name for name in dependencies if services[name].get("image") == services[node.handle]["image"]]

    def _dependencies(self, node: Node) -> list[str]:
        """Return the other services that the node's services need, directly or not."""
        services, found = self._project.services, self._node_services(node)
        own = len(found)
        for name in found:
            needed = cast("Service", services[name].get("depends_on") or {})
            found += [other for other in needed if other in services and other not in found]
        return found[own:]

    def _container(self, service: str) -> Container:
        if (container := self._project.containers().get(service)) is None:
            raise CommandError(f"service {service} has no container")
        return container


def _node_of(service: Service) -> str:
    return str(cast("Service", service.get("labels") or {}).get(NODE_LABEL, ""))


def _keep_image(image: str) -> None:
    """Give an image a tag of its own, so that it is not pruned."""
    if has_image(image):
        run("docker", "tag", image, f"natsfleet-rollback:{image.rpartition(':')[2][:12]}")
