"""The image works with the official Helm chart's arguments, configuration, volumes, probes and preStop hook.

With NATS_HELM_CHART, the chart's directory or name, the test renders the chart with `helm` and our values. Without it,
the test uses an imitation and warns of that. Containers stand in for the pods.
"""

import json
import os
import warnings
from typing import NamedTuple

import yaml

from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.kit.tools import find_tool
from tests.operations.compose_project import config_of
from tests.operations.host import MONITORS, get_page, nats, run, until_healthy

VALUES = REPOSITORY / "deploy/helm/values.yaml"
PODS = [f"nats-{number}" for number in range(3)]
SECRETS = {"NATS_TOKEN": "clients", "NATS_ROUTE_PASSWORD": "routes", "NATS_SCRAPE_TOKEN": "scrapers"}


class Pod(NamedTuple):
    config: str
    args: list
    mounts: dict
    probes: list
    pre_stop: list
    security: dict


def render(chart):
    text = run(find_tool("helm"), "template", "nats", chart, "--values", VALUES, **os.environ)
    objects = {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text) if item}
    pod = objects["StatefulSet", "nats"]["spec"]["template"]["spec"]
    server = pod["containers"][0]
    assert server["image"].startswith("natsfleet:") and "command" not in server
    return Pod(
        config=objects["ConfigMap", "nats-config"]["data"]["nats.conf"],
        args=server["args"],
        mounts={mount["name"]: mount["mountPath"] for mount in server["volumeMounts"]},
        probes=[server[f"{kind}Probe"]["httpGet"]["path"] for kind in ("startup", "liveness", "readiness")],
        pre_stop=server["lifecycle"]["preStop"]["exec"]["command"],
        security=pod["securityContext"],
    )


def imitate():
    warnings.warn("NATS_HELM_CHART is not set, so the Helm test does not render the chart", stacklevel=1)
    routes = json.dumps([f"nats://{pod}.nats-headless:6222" for pod in PODS])
    return Pod(
        config=f"""{{
            "server_name": $SERVER_NAME, "port": 4222, "http_port": 8222, "pid_file": "/var/run/nats/nats.pid",
            "cluster": {{"name": "nats", "no_advertise": true, "port": 6222, "routes": {routes},
                "authorization": {{"user": "route", "password": $NATS_ROUTE_PASSWORD}}}},
            "fleet": {{"console": {{"require_login": true, "scrape_token": $NATS_SCRAPE_TOKEN}}}},
            "jetstream": {{"store_dir": "/data", "max_file_store": 1Gi, "max_memory_store": 0}}
        }}""",
        args=["--config", "/etc/nats-config/nats.conf"],
        mounts={"config": "/etc/nats-config", "pid": "/var/run/nats", "store": "/data"},
        probes=["/healthz", "/healthz?js-enabled-only=true", "/healthz?js-server-only=true"],
        pre_stop=["nats-server", "-sl=ldm=/var/run/nats/nats.pid"],
        security=yaml.safe_load(VALUES.read_text())["podTemplate"]["merge"]["spec"]["securityContext"],
    )


def load_pod():
    return render(chart) if (chart := os.environ.get("NATS_HELM_CHART")) else imitate()


def test_chart_starts_probes_and_stops_a_cluster(project):
    pod = load_pod()
    services = {}
    for number, name in enumerate(PODS):
        for volume in pod.mounts:
            (path := project.folder / name / volume).mkdir(parents=True)
            os.chown(path, 0, pod.security["fsGroup"])
            path.chmod(0o2775)
        (project.folder / name / "config/nats.conf").write_text(pod.config)
        services[f"n{number + 1}"] = {
            "image": "natsfleet",
            "hostname": f"{name}.nats-headless",
            "networks": {"default": {"aliases": [f"{name}.nats-headless"]}},
            "user": f"{pod.security['runAsUser']}:{pod.security['fsGroup']}",
            "command": pod.args,
            "environment": {"SERVER_NAME": name} | SECRETS,
            "volumes": [f"./{name}/{volume}:{target}" for volume, target in pod.mounts.items()],
            "ports": [f"127.0.0.1:{4222 + number}:4222", f"127.0.0.1:{MONITORS[number]}:8222"],
        }
    project.up(config_of(project.folder, **services))
    until_healthy()
    assert "Authorization Violation" in nats("kv", "ls", fails=True)
    assert get_page(8222, "/metrics").status == 401
    nats("kv", "add", "settings", "--replicas=3", f"--token={SECRETS['NATS_TOKEN']}")
    eventually_blocking(lambda: all(get_page(port, probe).status == 200 for port in MONITORS for probe in pod.probes))
    assert project.containers["n3"].execute(*pod.pre_stop).returncode == 0
    assert project.containers["n3"].wait() == 0
