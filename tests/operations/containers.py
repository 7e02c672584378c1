"""Runs the output of `docker-compose config` without a Docker engine.

Each container has its own network, mount and pid namespaces, a root that it cannot write, and the Dockerfile's user,
entry point and files. The installed wheel stands in for the image's Python.
"""

import json
import os
import re
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from functools import partial
from graphlib import TopologicalSorter
from pathlib import Path

from services.shared.telemetry.boundary import REPORT_FILE_VARIABLE
from tests.kit.eventually import eventually_blocking
from tests.kit.network_namespaces import network_namespaces
from tests.kit.servers import REPOSITORY
from tests.kit.tools import find_tool
from tests.operations.host import INSTALLED, installed_build, run, tcp_server

RUNTIME_STAGE = (REPOSITORY / "deploy/Dockerfile").read_text().replace("\\\n", "").rpartition("\nFROM ")[2]
TOOLS = REPOSITORY / ".tools/bin"


def instruction(name):
    return re.findall(rf"(?m)^{name} (.*)", RUNTIME_STAGE)


[USER] = instruction("USER")


def compose_config(*overrides, profiles=(), **environment):
    files = [f"--file={name}" for name in ("docker-compose.yml", *(f"deploy/compose/{item}.yml" for item in overrides))]
    flags = [*files, "--env-file=/dev/null", *(f"--profile={name}" for name in profiles)]
    return json.loads(
        run(find_tool("docker-compose"), *flags, "config", "--format=json", cwd=REPOSITORY, **environment)
    )


class Container:
    def __init__(self, service, image, *, root, namespace, hosts, volume):
        self.service, self.image, self.log = service, image, root.with_suffix(".log")
        self.environment = [
            f"{name}={value.replace('$$', '$')}" for name, value in service.get("environment", {}).items()
        ]
        self._env = [
            "env",
            "-i",
            f"PATH={image}/bin:{TOOLS}:/usr/local/bin:/usr/bin:/bin",
            "HOME=/tmp",
            *self.environment,
        ]
        self._copy_files(root, hosts)
        shared = {"/usr", "/bin", "/lib", "/lib64", sys.base_prefix, INSTALLED, TOOLS, image}
        mounts = [["-t", "proc", "proc", "/proc"], ["--bind", "/dev", "/dev"]]
        mounts += [
            ["-t", "tmpfs", "tmpfs", item]
            for item in service.get("tmpfs", [] if service.get("read_only") else ["/tmp"])
        ]
        mounts += [["-r", "--bind", str(item), str(item)] for item in shared if os.path.exists(item)]
        mounts += [
            ["-r" if item.get("read_only") else "-w", "--bind", str(volume(item)), item["target"]]
            for item in service.get("volumes", ())
        ]
        if reports := os.environ.get(REPORT_FILE_VARIABLE):
            (root / "internal-errors").touch()
            mounts.append(["-w", "--bind", reports, "/internal-errors"])
            self._env.append(f"{REPORT_FILE_VARIABLE}=/internal-errors")
        script = [shlex.join(["mount", "--mkdir", *args, f"{root}{target}"]) for *args, target in mounts]
        entrypoint = service.get("entrypoint") or json.loads(instruction("ENTRYPOINT")[0])
        command = [
            "env",
            "-C",
            service.get("working_dir", "/"),
            *self._env,
            *entrypoint,
            *(service.get("command") or ()),
        ]
        script.append(shlex.join(["exec", "chroot", f"--userspec={USER}:{USER}", str(root), *command]))
        namespaces = ["ip", "netns", "exec", namespace, "unshare", "--mount", "--pid", "--fork"]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*namespaces, "sh", "-ec", "\n".join(script)], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    @staticmethod
    def _copy_files(root, hosts):
        for *sources, target in map(str.split, instruction("COPY")):
            destination = Path(f"{root}{target}")
            (destination if target.endswith("/") else destination.parent).mkdir(parents=True, exist_ok=True)
            for source in (REPOSITORY / name for name in sources):
                (partial(shutil.copytree, dirs_exist_ok=True) if source.is_dir() else shutil.copy)(source, destination)
        (root / "etc/hosts").write_text(hosts)
        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        (root / "etc/passwd").write_text(f"natsfleet:x:{USER}:{USER}::/tmp:/bin/sh\n")
        run("chmod", "-R", "a+rX", root)

    @property
    def pid(self):
        """The host PID of the container's init process, or None until it has dropped privileges."""
        with suppress(OSError, ValueError):
            pid = int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())
            return pid if os.stat(f"/proc/{pid}").st_uid == int(USER) else None

    def execute(self, *command):
        enter = [
            "nsenter",
            f"--target={self.pid}",
            "--mount",
            "--pid",
            "--net",
            "--root",
            "--wd",
            "-S",
            USER,
            "-G",
            USER,
        ]
        return subprocess.run([*enter, *self._env, *command], capture_output=True, text=True)

    def is_healthy(self):
        assert self.process.poll() is None, self.log.read_text()
        return self.pid and self.execute(*self.service["healthcheck"]["test"][1:]).returncode == 0

    def signal(self, number):
        eventually_blocking(lambda: self.process.poll() is not None or self.pid)
        if self.process.poll() is None and (pid := self.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self):
        self.signal(signal.SIGKILL)
        self.process.wait()


class ComposeProject(ExitStack):
    """An emulated compose project. Volumes and networks persist after `down`."""

    HOSTS = ("init", "n1", "n2", "n3", "edge", "edge-streams", "prometheus", "edge-device")

    def __init__(self, folder):
        super().__init__()
        self.folder, self.containers, self.services = folder, {}, {}
        self.images = {"natsfleet": str(installed_build())}
        self.networks = self.enter_context(network_namespaces(map(self.interface, self.HOSTS)))
        self._ports = {}
        self.callback(self.down)

    def interface(self, name):
        return f"c{self.HOSTS.index(name)}"

    def volume(self, name):
        (path := self.folder / "volumes" / name).mkdir(parents=True, exist_ok=True)
        return path

    def up(self, config):
        self.services = config["services"]
        order = TopologicalSorter(
            {name: item.get("depends_on", ()) for name, item in self.services.items()}
        ).static_order()
        # Compose starts services in parallel, so one that waits for a health check delays no other.
        for name in sorted(order, key=lambda name: "service_healthy" in str(self.services[name].get("depends_on"))):
            for other, need in self.services[name].get("depends_on", {}).items():
                if need["condition"] == "service_healthy":
                    self.until_healthy(other)
                elif need["condition"] == "service_completed_successfully":
                    self.until_completed(other)
            self.start(name)
        self.until_healthy(*(name for name, item in self.services.items() if "test" in item.get("healthcheck", ())))

    def start(self, name):
        service = self.services[name]
        interface = self.interface(service.get("network_mode", name).removeprefix("service:"))
        hosts = "".join(f"{self.networks.address(self.interface(item))} {item}\n" for item in self.HOSTS)
        self.containers[name] = Container(
            service,
            self.images["natsfleet"],
            root=self.folder / name,
            namespace=self.networks.namespace(interface),
            hosts=f"127.0.0.1 localhost\n{hosts}",
            volume=partial(self._source, service),
        )
        self._ports[name] = published = ExitStack()
        for port in service.get("ports", ()):
            forward = partial(_forward, (self.networks.address(interface), port["target"]))
            published.enter_context(tcp_server((port.get("host_ip", "0.0.0.0"), int(port["published"])), forward))

    def _source(self, service, mount):
        if mount["type"] == "bind":
            return mount["source"]
        # As in Docker, a volume belongs to root unless the image has that directory.
        if service["image"] != "natsfleet" or mount["target"] in instruction("RUN")[0].split():
            run("chown", "-R", USER, self.volume(mount["source"]))
        return self.volume(mount["source"])

    def until_healthy(self, *names):
        for name in names:
            eventually_blocking(self.containers[name].is_healthy, what=f"{name} to be healthy")

    def until_completed(self, name):
        assert self.containers[name].process.wait(90) == 0, self.containers[name].log.read_text()

    def stop(self, *names):
        """Send the stop signal, dependents first. Fail if Docker would have had to kill a container."""
        for is_dependent in (True, False):
            batch = [name for name in names if ("network_mode" in self.services[name]) == is_dependent]
            running = [name for name in batch if self.containers[name].process.poll() is None]
            for name in running:
                self.containers[name].signal(signal.Signals[self.services[name].get("stop_signal", "SIGTERM")])
            for name in running:
                grace_s = int(self.services[name].get("stop_grace_period", "10s")[:-1])
                assert self.containers[name].process.wait(grace_s) == 0
        self.kill(*names)

    def kill(self, *names):
        for name in names:
            self.containers[name].kill()
            self._ports[name].close()

    def down(self):
        self.kill(*self.containers)
        for name, container in self.containers.items():
            print(f"--- {name}\n{container.log.read_text()[-2500:]}")
        self.containers.clear()

    def docker(self, args):
        """Emulate the `docker` commands of a rolling upgrade. An image ID is the directory of a build."""
        match args:
            case ["compose", "config", "--format", "json"]:
                return json.dumps({"services": self.services})
            case ["compose", "ps", "--all", "--quiet", name]:
                return name
            case ["compose", "stop", *names]:
                self.stop(*names)
            case ["compose", "up", "--detach", "--no-deps", "--no-build", "--force-recreate", *names]:
                for name in names:
                    self.start(name)
            case ["compose", "exec", "-T", name, *command]:
                result = self.containers[name].execute(*command)
                assert result.returncode == 0, result.stderr
                return result.stdout
            case ["image", "inspect", "--format", "{{.Id}}", "--", image]:
                return self.images[image]
            case ["tag", image, name]:
                self.images[name] = image
            case ["run", "--rm", "--entrypoint", program, image, *command]:
                return run(f"{image}/bin/{program}", *command)
            case ["inspect", name]:
                container = self.containers[name]
                config = {"Cmd": container.service["command"], "Env": container.environment}
                state = {"Status": "running" if container.process.poll() is None else "exited"}
                return json.dumps([{"Image": container.image, "Config": config, "State": state}])
            case _:
                raise AssertionError(f"unexpected: docker {args}")


def _forward(address, client):
    with suppress(OSError), socket.create_connection(address, timeout=10) as server:
        peers = {client: server, server: client}
        while True:
            for ready in select.select(peers, [], [])[0]:
                if not (data := ready.recv(1 << 16)):
                    return
                peers[ready].sendall(data)
