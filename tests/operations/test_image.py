"""The image in place of the official one: its entry point, default configurations, volumes and health check."""

import re
import shutil
import sys
import sysconfig
from importlib.util import cache_from_source
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.kit.eventually import eventually_blocking
from tests.operations.compose_project import config_of
from tests.operations.host import get_page, message_count, nats, run
from tests.operations.image import USER_ID, read_stage

HEALTHZ = "http://localhost:8222/healthz"
STORE_IN_DATA = 'http_port: 8222\njetstream { store_dir: "/data" }\n'
LOGIN = "http_port: 8222\nauthorization { user: app, password: $APP_PASSWORD }\n"
SCRIPT = '#!/bin/sh\nexec nats-server "$@"\n'


class Form(NamedTuple):
    """A service definition. `file` is the content of ./file, and `needs_root` says that root owns what the server writes."""

    service: dict
    file: str = ""
    keeps_messages: bool = False
    needs_root: bool = False
    login: str = ""


def check(*test):
    return {"test": list(test)}


# The forms in which public compose files and examples start the official image.
FORMS = {
    "no command": Form({}),
    "no command, checked with wget": Form({"healthcheck": check("CMD", "wget", "--output-document", "-", HEALTHZ)}),
    "-js": Form({"command": ["-js"]}),
    "long flags in one string": Form({"command": "--js --http_port 8222 --debug"}),
    "wget --spider": Form(
        {"command": ["-js", "-m", "8222"], "healthcheck": check("CMD", "wget", "-q", "--spider", HEALTHZ)}
    ),
    "wget in a shell": Form(
        {
            "command": ["-js", "-sd", "/data", "-m", "8222"],
            "volumes": ["store:/data"],
            "healthcheck": check("CMD-SHELL", "wget -q -O - http://127.0.0.1:8222/healthz | grep -q ok"),
        },
        keeps_messages=True,
    ),
    "nc -z": Form({"command": "-js", "healthcheck": check("CMD-SHELL", "nc -z localhost 4222")}),
    "checked with --version": Form({"command": "--js", "healthcheck": check("CMD", "nats-server", "--version")}),
    "named volume": Form({"command": "-js -sd /data", "volumes": ["store:/data"]}, keeps_messages=True),
    "flags with =": Form(
        {"command": ["--http_port=8222", "--jetstream", "-sd=/data"], "volumes": ["store:/data"]}, keeps_messages=True
    ),
    "store below the volume": Form(
        {"command": "--jetstream --store_dir /data/jetstream -m 8222", "volumes": ["store:/data"]}, keeps_messages=True
    ),
    "volume that the server does not use": Form({"command": ["-js"], "volumes": ["store:/data"]}),
    "the program's name first": Form({"command": ["nats-server", "-js", "-m", "8222"]}),
    "another user and port": Form(
        {"user": "1000:1000", "command": "nats-server --addr 0.0.0.0 --port 4333 --http_port 8333"}
    ),
    "cluster flags": Form({"command": "--cluster_name NATS --cluster nats://0.0.0.0:6222 --http_port 8222 "}),
    "file over the alpine default": Form(
        {"volumes": ["./file:/etc/nats/nats-server.conf"], "environment": {"APP_PASSWORD": "pw"}},
        LOGIN,
        login="app:pw@",
    ),
    "file over the scratch default": Form(
        {"volumes": ["./file:/nats-server.conf"], "environment": {"APP_PASSWORD": "pw"}}, LOGIN, login="app:pw@"
    ),
    "file and flags": Form(
        {
            "command": ["-c=/nats-server.conf", "--http_port=8222", "--jetstream", "-sd=/data"],
            "volumes": ["store:/data", "./file:/nats-server.conf"],
        },
        "server_name: one\nmqtt { port: 1883 }\n",
        keeps_messages=True,
    ),
    "the scratch entry point": Form(
        {"entrypoint": ["/nats-server"], "command": ["--config", "nats-server.conf"]},
    ),
    "an entry point script": Form(
        {
            "entrypoint": ["/scripts/start"],
            "command": ["-c", "/etc/nats/nats-server.conf"],
            "volumes": ["./file:/scripts/start:ro"],
        },
        SCRIPT,
    ),
    "bind mounts for the store and the log": Form(
        {
            "command": ["-c", "/etc/nats/nats.conf"],
            "volumes": ["./file:/etc/nats/nats.conf:ro", "./data:/data", "./logs:/logs"],
        },
        f'{STORE_IN_DATA}log_file: "/logs/nats.log"\n',
        keeps_messages=True,
        needs_root=True,
    ),
    "volume at the store itself": Form(
        {
            "command": "--config /etc/nats/nats-server.conf --jetstream --log /logs/nats.log",
            "volumes": ["./file:/etc/nats/nats-server.conf:ro", "./logs:/logs", "store:/data/jetstream"],
        },
        STORE_IN_DATA,
        keeps_messages=True,
        needs_root=True,
    ),
    "volume at /var/lib/nats": Form(
        {
            "command": "-js -c /etc/nats/nats-server.conf",
            "volumes": ["./file:/etc/nats/nats-server.conf", "store:/var/lib/nats"],
        },
        'jetstream { store_dir: "/var/lib/nats" }\n',
        keeps_messages=True,
        needs_root=True,
    ),
    "store without a volume": Form(
        {"command": "nats-server --jetstream -m 8222 --store_dir /mnt/nats/ --server_name box"}, needs_root=True
    ),
}


def start(project, image, service, *, file="", waits=True):
    (project.folder / "file").write_text(file)
    (project.folder / "file").chmod(0o755)
    for name in ("data", "logs"):
        (project.folder / name).mkdir(exist_ok=True)
    port = (re.findall(r"--port (\d+)", str(service)) or ["4222"])[0]
    service = service | {"image": image, "ports": [f"127.0.0.1:4222:{port}", "127.0.0.1:8222:8222"]}
    project.up(config_of(project.folder, n1=service), waits=waits)
    return project.containers["n1"]


def until_serving(url):
    def answers():
        try:
            return nats("publish", "hello", "world", server=url) is not None
        except AssertionError:
            return False

    eventually_blocking(answers)


def add_message(url="127.0.0.1:4222"):
    nats("stream", "add", "S", "--subjects=s", "--defaults", server=url)
    nats("publish", "--jetstream", "s", "kept", server=url)


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
@pytest.mark.parametrize("image", ["natsfleet", pytest.param("nats:alpine", marks=pytest.mark.real)])
def test_service_definition_needs_only_another_image(project, form, image):
    image = "natsfleet:start-as-root" if form.needs_root and image == "natsfleet" else image
    url = f"nats://{form.login}127.0.0.1:4222"
    is_scratch = image == "nats:alpine" and "./file:/nats-server.conf" in form.service.get("volumes", ())
    start(
        project, image, ({"command": "--config nats-server.conf"} if is_scratch else {}) | form.service, file=form.file
    )
    until_serving(url)
    if form.login:
        assert "Authorization Violation" in nats("publish", "a", "b", fails=True)
    if form.keeps_messages:
        add_message(url)
        project.down()
        project.up()
        until_serving(url)
        assert message_count("S", server=url) == 1


def test_no_command_serves_monitoring_warns_and_accepts_the_official_route_login(project):
    joiner = {"image": "natsfleet", "command": "-c nats-server.conf --routes=nats-route://ruser:T0pS3cr3t@n1:6222"}
    seed = {"image": "natsfleet", "ports": ["127.0.0.1:8222:8222"]}
    project.up(config_of(project.folder, n1=seed, n2=joiner))
    assert "[WRN] The server has no authentication" in project.containers["n1"].logs()
    eventually_blocking(lambda: '"remote_id"' in get_page(8222, "/routez").text)


@pytest.mark.parametrize("token", ["secret", "12345", "a b,c;d", "x;y=z"])
def test_token_protects_a_container_without_a_command(project, token):
    container = start(project, "natsfleet", {"environment": {"NATS_TOKEN": token}})
    assert "Authorization Violation" in nats("publish", "a", "b", fails=True)
    nats("publish", "a", "b", f"--token={token}")
    assert "no authentication" not in container.logs()
    assert container.execute("natsfleet", "status", "/var/lib/natsfleet").returncode == 0
    assert container.execute("nc", "-z", "127.0.0.1", "6222").returncode, "the route login is no secret"


@pytest.mark.parametrize(
    "service",
    [
        {"command": "-js -m 8222"},
        {"command": "-c /nats.conf", "volumes": ["./file:/nats.conf"]},
        {"entrypoint": ["/nats-server"], "command": "-m 8222"},
    ],
    ids=["flags", "file without logins", "the scratch entry point"],
)
def test_token_protects_a_container_with_a_command(project, service):
    start(project, "natsfleet", service | {"environment": {"NATS_TOKEN": "secret"}}, file="http_port: 8222")
    assert "Authorization Violation" in nats("publish", "a", "b", fails=True)
    nats("publish", "a", "b", "--token=secret")
    assert (get_page(8222, "/healthz").status, get_page(8222, "/connz").status) == (200, 401)


def test_token_that_cannot_protect_the_server_is_reported(project):
    assert "no authentication" in start(project, "natsfleet", {"environment": {"NATS_TOKEN": ""}}).logs()
    service = {"environment": {"NATS_TOKEN": "secret"}}
    container = start(project, "natsfleet", service | {"command": "--user app --pass word"})
    assert "NATS_TOKEN admits no client" in container.logs()
    container = start(project, "natsfleet", service | {"command": "--cluster nats://0.0.0.0:6222"}, waits=False)
    assert container.wait() == 1 and "NATS_TOKEN is set, but any server" in container.logs()


def test_file_over_the_service_configuration_applies_without_a_token(project):
    service = {"volumes": ["./file:/etc/natsfleet/service.conf:ro"]}
    start(project, "natsfleet", service, file="authorization { token: own }")
    assert "Authorization Violation" in nats("publish", "a", "b", fails=True)


@pytest.mark.matrix
@pytest.mark.parametrize("more", [{}, {"read_only": True}], ids=["writable", "read_only"])
@pytest.mark.parametrize("fleet", ["", 'fleet { data_dir: "/data/elsewhere" }'], ids=["plain", "data_dir"])
def test_health_check_follows_the_roles_without_a_monitoring_port(project, more, fleet):
    service = {"command": "-c /nats.conf", "volumes": ["./file:/nats.conf", "store:/data"]} | more
    container = start(project, "natsfleet", service, file=f'jetstream {{ store_dir: "/data" }}\n{fleet}')
    pid = re.search(r"jetstream_node +ready, pid (\d+)", container.execute(*container.health_check).stdout)[1]
    (project.volume("store") / "jetstream").chmod(0)
    container.execute("sh", "-c", f"kill -9 {pid}")
    eventually_blocking(lambda: not container.is_healthy())
    (project.volume("store") / "jetstream").chmod(0o700)
    project.until_healthy("n1")


def test_other_commands_run_as_they_are(project):
    for command, output in ((["sh", "-c", "id -u"], str(USER_ID)), (["version"], "nats-server: v2")):
        container = start(project, "natsfleet", {"command": command}, waits=False)
        assert (container.wait(), container.logs()[: len(output)]) == (0, output)


def test_store_of_root_is_explained_or_taken_over(project):
    service = {"command": "-js -sd /data -P /run/nats.pid", "volumes": ["./data:/data"]}
    refused = start(project, "natsfleet", service | {"command": "-js -sd /data"}, waits=False)
    assert refused.wait() == 1
    for part in ("/data has the owner 0", f"runs as user {USER_ID}", f"chown -R {USER_ID}", "start-as-root"):
        assert part in refused.logs()

    start(project, "natsfleet", service | {"command": "-js -sd /data", "user": "0"})
    add_message()
    (project.folder / "data").chmod(0o700)
    (outside := project.folder / "data/other").touch()
    (project.folder / "data/jetstream/link").symlink_to("../other")
    container = start(project, "natsfleet:start-as-root", service | {"tmpfs": ["/run"]})
    assert (message_count("S"), outside.stat().st_uid) == (1, 0)
    assert container.execute("stat", "-c", "%u", "/proc/1").stdout.strip() == str(USER_ID)


@pytest.mark.matrix
@pytest.mark.parametrize("image", ["natsfleet", "natsfleet:start-as-root"])
@pytest.mark.parametrize(("flags", "target"), [("-sd /data", "/data"), ("", "/tmp/nats")])
def test_volume_of_nats_server_is_left_untouched(project, image, flags, target):
    def list_files():
        paths = sorted((project.folder / "data").rglob("*"))
        return [(path, path.stat().st_uid, path.stat().st_mtime_ns) for path in paths]

    service = {"command": f"-js {flags}", "volumes": [f"./data:{target}"]}
    start(project, "nats:alpine", service)
    until_serving("127.0.0.1:4222")
    add_message()
    project.stop("n1")
    before = list_files()
    container = start(project, image, service, waits=False)
    assert (container.wait(), "natsfleet migrate" in container.logs(), list_files()) == (1, True, before)


def test_python_and_docs_are_copied_after_the_engine_is_compiled():
    steps = [f"{name} {text}" for name, text in read_stage("builder")]
    compiled = next(index for index, step in enumerate(steps) if "maturin build" in step)
    copied = {source for step in steps[:compiled] if step.startswith("COPY") for source in step.split()[1:-1]}
    assert "engine" in copied and copied.isdisjoint({"services", "README.md", "docs", "."})


def test_image_has_bytecode_for_the_standard_library(tmp_path):
    """The step runs on a copy of this Python's library, which has no bytecode, like that of the base image."""
    source = Path(sysconfig.get_path("stdlib"))
    library = tmp_path / source.relative_to(sys.base_prefix)
    shutil.copytree(source, library, ignore=shutil.ignore_patterns("__pycache__", "site-packages", "test", "config-*"))
    [step] = [text for name, text in read_stage("server") if name == "RUN" and "compileall" in text]
    run("sh", "-c", step, PATH=f"{Path(sys.executable).parent}:/bin", PYTHONHOME=str(tmp_path))
    modules = [path for path in library.rglob("*.py") if "tests" not in path.relative_to(library).parts]
    assert len(modules) > 400 and [path for path in modules if not Path(cache_from_source(path)).exists()] == []
