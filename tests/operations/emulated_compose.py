"""Runs the output of `docker-compose config` without a Docker engine. It recreates containers as Compose 2.26 does."""

import itertools
import json
import select
import signal
import socket
from contextlib import ExitStack, suppress
from functools import partial
from graphlib import TopologicalSorter

from tests.kit.network_namespaces import network_namespaces
from tests.operations.compose_project import ROLLING_UPGRADE, ComposeProject
from tests.operations.containers import Container
from tests.operations.host import derived_build, fake_program, installed_build, run, tcp_server
from tests.operations.image import Image

HOSTS = ("init", "n1", "n2", "n3", "edge", "edge-streams", "prometheus", "edge-device")


class EmulatedCompose(ComposeProject):
    def __init__(self, folder):
        super().__init__()
        self.folder, self.containers, self._services = folder, {}, {}
        build = installed_build()
        self._images = {
            "natsfleet": Image(build),
            "natsfleet:start-as-root": Image(build, target="start-as-root"),
            "nats:alpine": Image(build, is_official=True),
        }
        self.networks = self.enter_context(network_namespaces(map(self.interface, HOSTS)))
        self._ports, self._ids, self._numbers = {}, {}, itertools.count()
        self.callback(self.down)

    def interface(self, name):
        holder = self._services.get(name, {}).get("network_mode", name).removeprefix("service:")
        return f"c{HOSTS.index(holder)}"

    def volume(self, name):
        (path := self.folder / "volumes" / name).mkdir(parents=True, exist_ok=True)
        return path

    def add_image(self, tag, **changes):
        """Add an image that differs from `natsfleet` as `derived_build` describes."""
        self.add_build(tag, derived_build(self.folder / f"image{len(self._images)}", **changes))

    def add_build(self, tag, build):
        """Add an image that runs another installed build."""
        self._images |= {image.id: image for image in self._images.values()} | {tag: Image(build)}

    def _image(self, name):
        return self._images.get(name) or next(image for image in self._images.values() if image.id == name)

    def _image_of(self, service):
        """The programs of other images are the host's, and run as root."""
        return self._images.get(service["image"]) or Image(installed_build(), target="server")

    def container_ids(self):
        return dict(self._ids)

    def up(self, config=None, *, waits=True):
        self._services = self._services if config is None else config["services"]
        self._converge(self._services)
        if waits:
            self.until_healthy(*(name for name in self._services if self.containers[name].health_check))

    def _converge(self, names, *, is_forced=False, has_deps=True):
        """Recreate the containers that differ from their service, and those that depend on one that does."""
        services, selected = {}, list(names)
        for name in selected:
            needs = self._services[name].get("depends_on", {})
            needs = {other: need for other, need in needs.items() if has_deps or other in names}
            services[name] = self._services[name] | {"depends_on": needs}
            selected += [other for other in needs if other not in selected]
        order = list(TopologicalSorter({name: item["depends_on"] for name, item in services.items()}).static_order())
        stale = []
        for name in order:
            service, old = services[name], self.containers.get(name)
            is_same = old is not None and (old.service, old.image) == (service, self._image_of(service))
            if not is_same or (is_forced and name in names) or set(stale) & set(service["depends_on"]):
                stale.append(name)
        self.stop(*(name for name in stale if name in self.containers))
        for name in stale:
            self.containers[name], self._ids[name] = self._create(name, services[name]), next(self._numbers)
        # Compose starts services in parallel, so one that waits for a health check delays no other.
        for name in sorted(order, key=lambda name: "service_healthy" in str(services[name]["depends_on"])):
            for other, need in services[name]["depends_on"].items():
                if need["condition"] == "service_healthy":
                    self.until_healthy(other)
                elif need["condition"] == "service_completed_successfully":
                    self.until_completed(other)
            if not self.containers[name].is_running:
                self.start(name)

    def _create(self, name, service):
        names = {item: f"{item} {self._services.get(item, {}).get('hostname', '')}" for item in HOSTS}
        hosts = "".join(f"{self.networks.address(self.interface(item))} {text}\n" for item, text in names.items())
        return Container(
            service,
            self._image_of(service),
            root=self.folder / name,
            hosts=f"127.0.0.1 localhost\n::1 localhost\n{hosts}",
            volume=lambda mount: mount["source"] if mount["type"] == "bind" else self.volume(mount["source"]),
        )

    def start(self, name):
        container, interface = self.containers[name], self.interface(name)
        self._ports.pop(name, ExitStack()).close()
        container.start(self.networks.namespace(interface))
        self._ports[name] = published = ExitStack()
        for port in container.service.get("ports", ()):
            forward = partial(_forward, (self.networks.address(interface), port["target"]))
            published.enter_context(tcp_server((port.get("host_ip", "0.0.0.0"), int(port["published"])), forward))

    def stop(self, *names):
        """Send the stop signal, dependents first. Fail if Docker would have had to kill a container."""
        for is_dependent in (True, False):
            batch = [self.containers[name] for name in names]
            running = [item for item in batch if item.is_running and ("network_mode" in item.service) == is_dependent]
            for container in running:
                container.signal(signal.Signals[container.service.get("stop_signal", "SIGTERM")])
            for container in running:
                code = container.wait(int(container.service.get("stop_grace_period", "10s")[:-1]))
                assert code == 0 or "[FTL]" in container.logs() or container.image.is_official, container.logs()
        self.kill(*names)

    def kill(self, *names):
        for name in names:
            self.containers[name].kill()
            self._ports.pop(name, ExitStack()).close()

    def restart(self, name):
        """Like `docker restart`, give the container a new network namespace. Others stay in the old one."""
        self.stop(name)
        self.networks.replace(self.interface(name))
        self.start(name)

    def until_restarted(self, *names):
        """Wait until the containers have exited by themselves, and apply their restart policy."""
        for name in names:
            assert self.containers[name].wait(30) != 0 and self._services[name]["restart"] == "unless-stopped"
            self.start(name)

    def down(self):
        self.kill(*self.containers)
        for name, container in self.containers.items():
            print(f"--- {name}\n{container.logs()[-2500:]}")
        self.containers.clear()

    def rolling_upgrade(self, *flags, config=None, fails=False):
        """Run the command. With `config`, its shell reads the project differently from the one that started it."""
        services = self._services if config is None else config["services"]
        with fake_program(self.folder / "bin/docker", partial(self._docker, services)) as path:
            return run(ROLLING_UPGRADE, "compose", *flags, cwd=self.folder, PATH=path, fails=fails)

    def _docker(self, services, args, environment):
        """Emulate the `docker` commands of a rolling upgrade."""
        match args:
            case ["compose", "config", "--format", "json"]:
                return json.dumps({"services": services})
            case ["compose", "ps", "--all", "--quiet", name]:
                return name
            case ["compose", "stop", *names]:
                self.stop(*names)
            case ["compose", "up", "--detach", "--no-build", *words]:
                names = [word for word in words if not word.startswith("--")]
                self._converge(names, is_forced="--force-recreate" in words, has_deps="--no-deps" not in words)
            case ["compose", "exec", "-T", name, *command]:
                result = self.containers[name].execute(*command)
                assert result.returncode == 0, result.stderr
                return result.stdout
            case ["compose", "logs", "--no-color", _, *names]:
                return "".join(self.containers[name].logs()[-1500:] for name in names)
            case ["image", "inspect", "--format", "{{.Id}}", "--", image]:
                return self._image(image).id
            case ["tag", image, name]:
                self._images[name], self._images[image] = self._image(image), self._image(image)
            case ["run", "--rm", *words]:
                return self._run(words, environment)
            case ["inspect", name]:
                container = self.containers[name]
                config = {"Cmd": container.command, "Env": container.environment}
                state = {"Status": "running" if container.is_running else "exited"}
                return json.dumps([{"Image": container.image.id, "Config": config, "State": state}])
            case _:
                raise AssertionError(f"unexpected: docker {args}")

    def _run(self, words, environment):
        service = {"environment": {}, "volumes": []}
        while words[0].startswith("--"):
            flag, has_value, value = words.pop(0).partition("=")
            value = value if has_value else words.pop(0)
            match flag:
                case "--env":
                    service["environment"][value] = environment[value].replace("$", "$$")
                case "--volumes-from":
                    mounts = self._services[value.removesuffix(":ro")]["volumes"]
                    service["volumes"] = [mount | {"read_only": True} for mount in mounts]
                case "--entrypoint":
                    service["entrypoint"] = [value]
                case _:
                    service[{"--workdir": "working_dir", "--user": "user", "--network": "network"}[flag]] = value
        self._images[words[0]] = self._image(words[0])
        container = self._create("run", service | {"image": words[0], "command": words[1:]})
        container.start(self.networks.namespace(self.interface("init")))
        assert container.wait() == 0, container.logs()
        return container.logs()


def _forward(address, client):
    with suppress(OSError), socket.create_connection(address, timeout=10) as server:
        peers = {client: server, server: client}
        while True:
            for ready in select.select(peers, [], [])[0]:
                if not (data := ready.recv(1 << 16)):
                    return
                peers[ready].sendall(data)
