"""Renders the official Helm chart with the shipped values."""

import os

import yaml

from tests.kit.servers import REPOSITORY
from tests.operations.host import run

TOOLS = REPOSITORY / ".tools/kubernetes"
NAMESPACE = "nats"
BACKUP = (f"--values={REPOSITORY}/deploy/helm/backup.yaml", "--set=natsfleet.backup.location=s3://backups/nats")
TLS = (f"--values={REPOSITORY}/deploy/helm/tls.yaml",)
HUB = (f"--values={REPOSITORY}/deploy/helm/hub.yaml", "--set=natsfleet.hub.host=hub.example.com")
OPERATOR = (
    "--set=natsfleet.prometheusOperator.enabled=true",
    f"--set-file=natsfleet.prometheusOperator.alerts={REPOSITORY}/deploy/prometheus/alerts.yml",
)
_MISSING = "is missing; run tests/operations/kubernetes/install"


def find_program(name):
    path = TOOLS / "bin" / name
    assert path.exists(), f"{name} {_MISSING}"
    return path


def build_helm_command(action, *flags):
    chart = os.environ.get("NATS_HELM_CHART") or TOOLS / "k8s/helm/charts/nats"
    assert os.path.isdir(chart), f"the chart {_MISSING}"
    values = f"--values={REPOSITORY}/deploy/helm/values.yaml"
    return [find_program("helm"), action, "nats", chart, f"--namespace={NAMESPACE}", values, *flags]


def render(*flags):
    """Return the objects, with the hooks, by their kind and name."""
    items = yaml.safe_load_all(run(*build_helm_command("template", *flags)))
    return {(item["kind"], item["metadata"]["name"]): item for item in items if item}
