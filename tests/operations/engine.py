"""A stand-in for the Docker engine. The real `docker` and Compose clients use it through the Engine API.

It has the requests that they make in the tests. It applies no restart policy, and all containers share one network.
"""

import json
import re
import secrets
import select
import shutil
import signal
import socket
import struct
import threading
import time
import traceback
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

from tests.kit.network_namespaces import network_namespaces
from tests.operations.containers import Container, Mount
from tests.operations.host import installed_build, tcp_server
from tests.operations.image import Image

HOSTS = ("init", "n1", "n2", "n3", "edge", "edge-enrol", "prometheus", "edge-device")
API_VERSION = "1.45"
SERVICE_LABEL = "com.docker.compose.service"
_routes = []


class ApiError(Exception):
    """The arguments are a status and a message."""


@dataclass
class Record:
    """What the engine knows about a container."""

    id: str
    name: str
    image_id: str
    container: Container
    endpoints: dict
    created: float = field(default_factory=time.time)
    started: threading.Event = field(default_factory=threading.Event)
    ports: ExitStack = field(default_factory=ExitStack)
    was_healthy: bool = False

    @property
    def labels(self):
        return self.container.config["Labels"]

    @property
    def status(self):
        return "running" if self.container.is_running else "exited" if self.started.is_set() else "created"


def route(method, pattern):
    return lambda handler: _routes.append((method, re.compile(pattern), handler)) or handler


class Engine(ExitStack):
    """`failures` lists what a real engine would have hidden, such as a container that it had to kill."""

    def __init__(self, folder):
        super().__init__()
        self._folder, self.records, self.failures = folder, {}, []
        self._images, self._tags, self._execs, self._objects = {}, {}, {}, {"networks": {}, "volumes": {}}
        self.hostnames = {}
        folder.mkdir()
        self.networks = self.enter_context(network_namespaces(f"c{number}" for number in range(len(HOSTS))))
        self.callback(self.remove_all)
        self.url = f"tcp://127.0.0.1:{self.enter_context(tcp_server(('127.0.0.1', 0), partial(_Request.serve, self)))}"

    def add_image(self, tag, image):
        self._images[image.id], self._tags[_full_tag(tag)] = image, image.id

    def remove_image(self, tag):
        """Like the containerd image store when a tag is rebuilt, drop an image although containers may run it."""
        del self._images[self._tags.pop(_full_tag(tag))]

    def _find_image(self, name):
        if not name.startswith(("natsfleet", "sha256:")) and _full_tag(name) not in self._tags:
            self.add_image(name, Image(installed_build(), target="server"))  # its programs are the host's
        if (image := self._images.get(self._tags.get(_full_tag(name), name))) is None:
            raise ApiError(404, f"No such image: {name}")
        return image

    def find(self, name):
        for record in list(self.records.values()):
            if name == record.name or (len(name) >= 12 and record.id.startswith(name)):
                return record
        raise ApiError(404, f"No such container: {name}")

    def volume(self, name):
        (path := self._folder / "volumes" / name).mkdir(parents=True, exist_ok=True)
        return path

    def interface(self, record):
        """Return the name of a container's network namespace. Temporary containers use that of `init`."""
        mode = record.container.host_config.get("NetworkMode", "")
        if mode.startswith("container:"):
            return self.interface(self.find(mode.removeprefix("container:")))
        is_service = record.labels.get("com.docker.compose.oneoff") == "False"
        return f"c{HOSTS.index(record.labels[SERVICE_LABEL]) if is_service else 0}"

    def start(self, record):
        record.ports.close()
        record.was_healthy = False
        interface = self.interface(record)
        record.container.start(self.networks.namespace(interface))
        for port, bindings in (record.container.host_config.get("PortBindings") or {}).items():
            forward = partial(_forward, (self.networks.address(interface), int(port.partition("/")[0])))
            for binding in bindings:
                record.ports.enter_context(
                    tcp_server((binding["HostIp"] or "0.0.0.0", int(binding["HostPort"])), forward)
                )
        record.started.set()

    def stop(self, record):
        container = record.container
        if container.is_running:
            container.signal(signal.Signals[container.config.get("StopSignal") or "SIGTERM"])
            code = container.wait(container.config.get("StopTimeout") or 10)
            assert code == 0 or "[FTL]" in container.logs() or container.image.is_official, container.logs()
        self.kill(record)

    def kill(self, record):
        record.container.kill()
        record.ports.close()

    def remove(self, record):
        self.kill(record)
        self.records.pop(record.id, None)
        shutil.rmtree(self._folder / record.id[:12], ignore_errors=True)

    def remove_all(self):
        for record in list(self.records.values()):
            self.remove(record)
            print(f"--- {record.name}\n{record.container.logs()[-2500:]}")

    @route("GET|HEAD", "/_ping")
    def _ping(self, request):
        return "OK"

    @route("GET", "/version|/info")
    def _version(self, request):
        return {
            "ApiVersion": API_VERSION,
            "MinAPIVersion": "1.24",
            "Version": "26.1.5",
            "OSType": "linux",
            "Os": "linux",
        }

    @route("GET", "/images/(.+)/json")
    def _inspect_image(self, request, name):
        image = self._find_image(name)
        return {"Id": image.id, "Config": image.config, "Os": "linux", "Architecture": "amd64"}

    @route("POST", "/images/(.+)/tag")
    def _tag(self, request, name):
        self.add_image(f"{request.query['repo']}:{request.query['tag']}", self._find_image(name))

    @route("POST", "/(networks|volumes)/create")
    def _create_object(self, request, kind):
        name = request.body["Name"]
        return self._objects[kind].setdefault(
            name, {"Name": name, "Id": name, "Labels": request.body.get("Labels") or {}}
        )

    @route("GET", "/(networks|volumes)")
    def _list_objects(self, request, kind):
        names = request.filters("name")
        found = [each for each in self._objects[kind].values() if request.selects(each["Labels"])]
        found = [each for each in found if not names or any(re.search(name, each["Name"]) for name in names)]
        return found if kind == "networks" else {"Volumes": found}

    @route("GET", "/(networks|volumes)/([^/]+)")
    def _inspect_object(self, request, kind, name):
        if name not in self._objects[kind]:
            raise ApiError(404, f"{name} not found")
        return self._objects[kind][name]

    @route("POST", "/containers/create")
    def _create(self, request):
        config, image = dict(request.body), self._find_image(request.body["Image"])
        host_config, networking = config.pop("HostConfig"), config.pop("NetworkingConfig", None) or {}
        identifier = secrets.token_hex(32)
        name = request.query.get("name") or identifier
        if any(record.name == name for record in self.records.values()):
            raise ApiError(409, f"The container name {name} is already in use")
        if 0 < host_config.get("Memory", 0) < 6 << 20:
            raise ApiError(400, "Minimum memory limit allowed is 6MB")
        _apply_defaults(config, host_config, image.config)
        names = [f"{host} {self.hostnames.get(host, '')}" for host in HOSTS]
        hosts = "".join(f"{self.networks.address(f'c{number}')} {text}\n" for number, text in enumerate(names))
        container = Container(
            config,
            host_config,
            image,
            root=self._folder / identifier[:12],
            hosts=f"127.0.0.1 localhost\n::1 localhost\n{hosts}",
            mounts=list(self._list_mounts(host_config)),
        )
        self.records[identifier] = Record(
            identifier, name, image.id, container, networking.get("EndpointsConfig") or {}
        )
        return {"Id": identifier, "Warnings": []}

    def _list_mounts(self, host_config):
        for source, target, *options in (bind.split(":") for bind in host_config.get("Binds") or ()):
            if source.startswith("/") and not Path(source).exists():
                Path(source).mkdir(parents=True)
            path = Path(source) if source.startswith("/") else self.volume(source)
            yield Mount(path, target, "ro" in ",".join(options).split(","), is_volume=not source.startswith("/"))
        for mount in host_config.get("Mounts") or ():
            is_volume = mount["Type"] == "volume"
            path = self.volume(mount["Source"]) if is_volume else Path(mount["Source"])
            if not path.exists():
                raise ApiError(400, f"bind source path does not exist: {path}")
            yield Mount(path, mount["Target"], mount.get("ReadOnly", False), is_volume)

    @route("GET", "/containers/json")
    def _list(self, request):
        return [
            {
                "Id": record.id,
                "Names": [f"/{record.name}"],
                "Image": record.container.config["Image"],
                "ImageID": record.image_id,
                "Labels": record.labels,
                "State": record.status,
                "Created": int(record.created),
                "NetworkSettings": {"Networks": {name: {"NetworkID": name} for name in record.endpoints}},
                "Mounts": self._describe_mounts(record),
            }
            for record in list(self.records.values())
            if request.selects(record.labels)
            and (request.query.get("all") in ("1", "true") or record.status == "running")
        ]

    def _describe_mounts(self, record):
        return [
            {"Type": "volume", "Name": mount.source.name, "Destination": mount.target, "RW": not mount.is_read_only}
            for mount in self._list_mounts(record.container.host_config)
            if mount.is_volume
        ]

    @route("GET", "/containers/([^/]+)/json")
    def _inspect(self, request, name):
        record = self.find(name)
        container, status = record.container, record.status
        state = {
            "Status": status,
            "Running": status == "running",
            "ExitCode": container.wait() if status == "exited" else 0,
        }
        if container.health_check:
            # The check takes a tenth of a second, so it runs only if Compose can be waiting for it, and until it passes.
            condition = f"{record.labels.get(SERVICE_LABEL)}:service_healthy"
            is_awaited = any(condition in str(each.labels) for each in list(self.records.values()))
            if is_awaited and status == "running" and not record.was_healthy:
                record.was_healthy = container.execute(*container.health_check).returncode == 0
            state["Health"] = {"Status": "healthy" if record.was_healthy else "starting"}
        return {
            "Id": record.id,
            "Name": f"/{record.name}",
            "Image": record.image_id,
            "Config": container.config,
            "HostConfig": container.host_config,
            "State": state,
            "Mounts": self._describe_mounts(record),
            "NetworkSettings": {"Networks": record.endpoints},
        }

    @route("POST", "/containers/([^/]+)/(start|stop|kill|restart|rename)")
    def _act(self, request, name, action):
        record = self.find(name)
        if action == "rename":
            record.name = request.query["name"]
        if action in ("stop", "restart", "kill"):
            (self.kill if action == "kill" else self.stop)(record)
        if action in ("start", "restart") and not record.container.is_running:
            self.start(record)

    @route("DELETE", "/containers/([^/]+)")
    def _delete(self, request, name):
        self.remove(self.find(name))

    @route("POST", "/containers/([^/]+)/attach")
    def _attach(self, request, name):
        record = self.find(name)
        request.begin_stream()
        record.started.wait(60)
        record.container.wait(300)
        request.send_frames(record.container.logs(), record.container.errors())

    @route("POST", "/containers/([^/]+)/wait")
    def _wait(self, request, name):
        record = self.find(name)
        request.begin_stream()
        record.started.wait(60)
        code = record.container.wait(300)
        if record.container.host_config.get("AutoRemove"):
            self.remove(record)
        request.wfile.write(json.dumps({"StatusCode": code}).encode())

    @route("GET", "/containers/([^/]+)/logs")
    def _logs(self, request, name):
        lines = self.find(name).container.logs().splitlines(keepends=True)
        request.begin_stream()
        request.send_frames(
            "".join(lines[-int(request.query["tail"]) :] if request.query["tail"].isdigit() else lines), ""
        )

    @route("POST", "/containers/([^/]+)/exec")
    def _create_exec(self, request, name):
        if (record := self.find(name)).status != "running":
            raise ApiError(409, f"container {name} is not running")
        self._execs[identifier := secrets.token_hex(32)] = request.body | {"record": record}
        return {"Id": identifier}

    @route("POST", "/exec/([^/]+)/start")
    def _start_exec(self, request, identifier):
        wanted = self._execs[identifier]
        request.begin_stream()
        result = wanted["record"].container.execute(*wanted["Cmd"], variables=wanted.get("Env") or ())
        wanted["ExitCode"] = result.returncode
        request.send_frames(result.stdout, result.stderr)

    @route("GET", "/exec/([^/]+)/json")
    def _inspect_exec(self, request, identifier):
        return {"ID": identifier, "Running": False, "ExitCode": self._execs[identifier]["ExitCode"]}


def _full_tag(name):
    name = name.removeprefix("docker.io/").removeprefix("library/")
    return name if ":" in name else f"{name}:latest"


def _apply_defaults(config, host_config, defaults):
    """Complete a request as the engine does."""
    names = {entry.partition("=")[0] for entry in config.get("Env") or ()}
    config["Env"] = [
        *(config.get("Env") or ()),
        *(each for each in defaults["Env"] if each.partition("=")[0] not in names),
    ]
    if not config.get("Entrypoint"):  # another entry point also drops the image's command
        config["Entrypoint"], config["Cmd"] = defaults["Entrypoint"], config.get("Cmd") or defaults["Cmd"]
    for key in ("Cmd", "User", "WorkingDir", "Healthcheck"):
        config[key] = config.get(key) or (None if key == "Cmd" else defaults[key])
    config["Labels"] = config.get("Labels") or {}
    host_config["ShmSize"] = host_config.get("ShmSize") or 64 << 20
    host_config["MemorySwap"] = host_config.get("MemorySwap") or 2 * host_config.get("Memory", 0)
    if not host_config["LogConfig"]["Type"]:
        host_config["LogConfig"]["Type"] = "json-file"


class _Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    @classmethod
    def serve(cls, engine, connection):
        with suppress(ConnectionError):
            cls(connection, ("", 0), engine)

    def filters(self, kind):
        return list(json.loads(self.query.get("filters", "{}")).get(kind, ()))

    def selects(self, labels):
        wanted = (text.partition("=") for text in self.filters("label"))
        return all(key in labels and (not has_value or labels[key] == value) for key, has_value, value in wanted)

    def begin_stream(self):
        """Send a response whose body ends with the connection."""
        self.close_connection = self._is_streaming = True
        is_upgrade = "Upgrade" in self.headers
        self.send_response(101 if is_upgrade else 200)
        self.send_header("Connection", "Upgrade" if is_upgrade else "close")
        self.send_header("Content-Type", "application/vnd.docker.multiplexed-stream")
        if is_upgrade:
            self.send_header("Upgrade", "tcp")
        self.end_headers()

    def send_frames(self, stdout, stderr):
        for stream, text in enumerate((stdout, stderr), 1):
            self.wfile.write(struct.pack(">BxxxI", stream, len(data := text.encode())) + data)

    def _handle(self):
        url, self._is_streaming = urlsplit(self.path), False
        self.query, path = dict(parse_qsl(url.query)), re.sub(r"^/v[\d.]+/", "/", unquote(url.path))
        self.body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
        try:
            handler, found = next(
                (handler, found)
                for method, pattern, handler in _routes
                if self.command in method.split("|") and (found := pattern.fullmatch(path))
            )
            result = handler(self.server, self, *found.groups())
            status = 204 if result is None else 200
        except ApiError as error:
            status, result = error.args[0], {"message": error.args[1]}
        except Exception:
            status, result = 500, {"message": f"{self.command} {path}: {traceback.format_exc()}"}
            self.server.failures.append(result["message"])
        if not self._is_streaming:
            body = b"" if result is None or self.command == "HEAD" else json.dumps(result).encode()
            self.send_response(status)
            for name, value in (
                ("Api-Version", API_VERSION),
                ("OSType", "linux"),
                ("Content-Type", "application/json"),
            ):
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_HEAD = do_POST = do_DELETE = _handle

    def log_message(self, *args):
        """The requests are not worth a line each."""


def _forward(address, client):
    with suppress(OSError), socket.create_connection(address, timeout=10) as server:
        peers = {client: server, server: client}
        for each in peers:  # as in Docker's proxy; otherwise a pull that follows an ack waits for 40 ms
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            for ready in select.select(peers, [], [])[0]:
                if not (data := ready.recv(1 << 16)):
                    return
                peers[ready].sendall(data)
