"""A real API server accepts the rendered chart under the restricted profile, and Helm runs its hook before it scales."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
import yaml

from tests.kit.eventually import eventually_blocking
from tests.kit.network_namespaces import private_network
from tests.kit.servers import REPOSITORY
from tests.operations.host import get_page, run
from tests.operations.kubernetes.api_server import ApiServer
from tests.operations.kubernetes.chart import BACKUP, HUB, NAMESPACE, OPERATOR, TLS, build_helm_command, render


@pytest.fixture
def api(tmp_path):
    with private_network(), ApiServer(tmp_path) as api:
        api.start()
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        api.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": labels}})
        api.kubectl("create", "serviceaccount", "default")
        yield api


def define_operator_kinds(api):
    """These stand-ins for the Prometheus operator's definitions check only an object's metadata."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in ("PodMonitor", "PrometheusRule"):
        name = f"{kind.lower()}s.monitoring.coreos.com"
        spec = {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": f"{kind.lower()}s"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        header = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
        api.create(header | {"metadata": {"name": name}, "spec": spec})
        api.kubectl("wait", "--for=condition=Established", f"customresourcedefinition/{name}")


def build_pod(item):
    """Return the pod that a controller would create for an object, or None."""
    spec = item.get("spec", {})
    if not (template := spec.get("jobTemplate", {}).get("spec", spec).get("template")):
        return None
    claims = [each["metadata"]["name"] for each in spec.get("volumeClaimTemplates", ())]
    volumes = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": template.get("metadata", {}) | {"name": f"{item['metadata']['name']}-0"},
        "spec": template["spec"] | {"volumes": [*template["spec"].get("volumes", ()), *volumes]},
    }


def test_every_object_and_its_pod_is_accepted(api):
    define_operator_kinds(api)
    objects = render(*BACKUP, *TLS, *HUB, *OPERATOR)
    for item in objects.values():
        api.create(item)
    pods = {name: pod for (_, name), item in objects.items() if (pod := build_pod(item))}
    assert pods.keys() == {"nats", "nats-scale", "nats-backup"}
    for pod in pods.values():
        api.create(pod)
    print(f"accepted {len(objects)} objects and {len(pods)} pods")

    # The profile is in force.
    del pods["nats"]["spec"]["securityContext"]["runAsNonRoot"]
    assert "violates PodSecurity" in api.create(pods["nats"], "--dry-run=server", fails=True)

    # A job's own command gets as far as the missing kubelet, and its account can enter no other pod.
    for name in ("nats-scale", "nats-backup"):
        login = api.log_in(name, api.kubectl("create", "token", name).strip())
        [container] = pods[name]["spec"]["containers"]
        assert container["command"][0] == "kubectl"
        output = api.kubectl(*container["command"][1:], *container["args"], fails=True, **login)
        assert "pod nats-0 does not have a host assigned" in output
        assert "forbidden" in api.kubectl("exec", "nats-scale-0", "--", "true", fails=True, **login).lower()


def test_prometheus_finds_the_monitoring_port_of_each_pod(api, tmp_path):
    api.create(build_pod(render()["StatefulSet", "nats"]))
    api.kubectl(
        "patch", "pod/nats-0", "--subresource=status", "--type=merge", '--patch={"status": {"podIP": "127.0.0.1"}}'
    )
    config = yaml.safe_load((REPOSITORY / "deploy/prometheus/kubernetes.yml").read_text())
    config["scrape_configs"][0]["kubernetes_sd_configs"][0]["kubeconfig_file"] = api.environment["KUBECONFIG"]
    (tmp_path / "prometheus.yml").write_text(json.dumps(config))
    shutil.copy(REPOSITORY / "deploy/prometheus/alerts.yml", tmp_path)
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets/scrape-token").write_text("secret")
    process = api.run("prometheus", "--config.file=prometheus.yml --web.listen-address=127.0.0.1:9090")

    def list_targets():
        assert process.poll() is None, (tmp_path / "prometheus.log").read_text()
        page = get_page(9090, "/api/v1/targets")
        return page.status == 200 and json.loads(page.text)["data"]["activeTargets"]

    [target] = eventually_blocking(list_targets)
    assert target["scrapeUrl"] == "http://127.0.0.1:8222/metrics"
    assert target["labels"] == {"job": "natsfleet", "instance": "nats-0"}


def finish_hook(api, *, succeeds):
    """Report the end of the hook's job, as its controller would. Return the job's script."""
    get = ("get", "job/nats-scale", "--ignore-not-found", "--output=json")
    job = eventually_blocking(lambda: (job := json.loads(api.kubectl(*get) or "{}")) and not job["status"] and job)
    assert count_replicas(api) == 5
    now = datetime.now(UTC).strftime("%FT%TZ")
    types = ("SuccessCriteriaMet", "Complete") if succeeds else ("FailureTarget", "Failed")
    status = {"startTime": now, "conditions": [{"type": each, "status": "True"} for each in types]}
    status |= {"completionTime": now, "succeeded": job["spec"]["completions"]} if succeeds else {"failed": 3}
    api.kubectl("patch", "job/nats-scale", "--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))
    return job["spec"]["template"]["spec"]["containers"][0]["args"][0]


def count_replicas(api):
    return int(api.kubectl("get", "statefulset/nats", "--output=jsonpath={.spec.replicas}"))


def test_helm_lowers_the_replicas_only_after_the_hook_has_succeeded(api):
    run(*build_helm_command("install", "--set=config.cluster.replicas=5"), **api.environment)
    with ThreadPoolExecutor(1) as pool:
        for succeeds in (False, True):
            command = build_helm_command("upgrade", "--timeout=90s")
            upgrade = pool.submit(run, *command, fails=not succeeds, **api.environment)
            assert "--keep nats-0,nats-1,nats-2;" in finish_hook(api, succeeds=succeeds)
            print(upgrade.result())
            assert count_replicas(api) == (3 if succeeds else 5)
    assert "nats-scale" not in api.kubectl("get", "jobs,roles,rolebindings,serviceaccounts")


def test_cluster_cannot_be_turned_off_under_its_streams(api):
    run(*build_helm_command("install"), **api.environment)
    upgrade = build_helm_command("upgrade", "--set=config.cluster.enabled=false")
    assert "cannot become a single server" in run(*upgrade, fails=True, **api.environment)
    upgrade = build_helm_command("upgrade", "--set=statefulSet.merge.spec.replicas=2")
    assert "lower config.cluster.replicas instead" in run(*upgrade, fails=True, **api.environment)


def test_secrets_are_generated_once_and_a_running_release_must_decide_about_the_token(api):
    def helm(action, *flags, fails=False):
        return run(*build_helm_command(action, "--no-hooks", *flags), fails=fails, **api.environment)

    def read_secrets():
        return json.loads(api.kubectl("get", "secret/nats-secrets", "--output=json"))["data"]

    helm("install", "--set=natsfleet.requireToken=false")
    generated = read_secrets()
    assert len(set(generated.values())) == 3
    assert "set natsfleet.requireToken" in helm("upgrade", fails=True)
    helm("upgrade", "--set=natsfleet.requireToken=true")
    helm("upgrade")
    assert "client-token" in api.kubectl("get", "statefulset/nats", "--output=json")
    assert read_secrets() == generated != render()["Secret", "nats-secrets"]["data"]


def test_own_route_login_and_own_secret_replace_the_generated_ones():
    login = "--set=config.cluster.routeURLs.user=own,config.cluster.routeURLs.password=word"
    objects = render(login, "--set=natsfleet.secretName=own", *OPERATOR)
    config = objects["ConfigMap", "nats-config"]["data"]["nats.conf"]
    assert '"password": "word"' in config and '"user": "own"' in config and "//own:word@" in config
    assert "nats-secrets" not in json.dumps(list(objects.values()))


def test_argo_cd_runs_the_hook_before_a_sync_only_when_told_to():
    for flags, phase in (((), "PostSync"), (("--set=natsfleet.argoHook=PreSync",), "PreSync")):
        hooks = [each for (_, name), each in render(*flags).items() if name == "nats-scale"]
        assert [each["metadata"]["annotations"]["argocd.argoproj.io/hook"] for each in hooks] == [phase] * 4


def test_helm_scales_down_after_kubectl_scale(api):
    run(*build_helm_command("install", "--set=config.cluster.replicas=5"), **api.environment)
    for count in (3, 5):
        api.kubectl("scale", "statefulset/nats", f"--replicas={count}")
    assert "--force-conflicts" in (REPOSITORY / "docs/howto/kubernetes.md").read_text()
    run(*build_helm_command("upgrade", "--no-hooks", "--force-conflicts"), **api.environment)
    assert count_replicas(api) == 3


def test_jobs_follow_the_global_registry_and_fit_a_long_name():
    objects = render(*BACKUP, "--set=global.image.registry=example.com", f"--set=fullnameOverride={'n' * 52}")
    [(name, job)] = [(name, each) for (kind, name), each in objects.items() if kind == "CronJob"]
    assert len(name) <= 52 and '"image": "example.com/kubectl:' in json.dumps(job)


def test_values_that_replace_the_hook_work_until_they_lower_the_replicas(api):
    own = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own"}}
    flag = f"--set-json=extraResources=[{json.dumps(own)}]"
    assert "replace the generated secret" in run(*build_helm_command("template", flag), fails=True)
    flags = flag, "--set=natsfleet.secretName=own"
    run(*build_helm_command("install", *flags), **api.environment)
    run(*build_helm_command("upgrade", *flags, "--set=config.cluster.replicas=5"), **api.environment)
    assert "move them to natsfleet.extraResources" in run(
        *build_helm_command("upgrade", *flags), fails=True, **api.environment
    )
    assert count_replicas(api) == 5


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        (["--set=extraResources[0].kind=Secret", *BACKUP], "move them to natsfleet.extraResources"),
        (['--set-json=extraResources=[{"kind": "Secret"}]', *OPERATOR], "move them to natsfleet.extraResources"),
        (BACKUP[:1], "natsfleet.backup.location must name"),
        (OPERATOR[:1], "add --set-file"),
        ([*BACKUP, "--set=natsfleet.backup.location=backups/nats"], "natsfleet.backup.location must name"),
        (["--set=natsfleet.backup.location=s3://a/b"], "give deploy/helm/backup.yaml after"),
        ([BACKUP[0], f"--values={REPOSITORY}/deploy/helm/values.yaml"], "give deploy/helm/backup.yaml after"),
    ],
    ids=["hook changed", "hook replaced", "backup", "alerts", "no bucket", "no backup.yaml", "wrong order"],
)
def test_incomplete_values_are_refused(flags, error):
    assert error in run(*build_helm_command("template", *flags), fails=True)


def test_own_objects_and_server_names_are_used():
    own = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own"}}
    objects = render(f"--set-json=natsfleet.extraResources=[{json.dumps(own)}]", "--set=config.serverNamePrefix=eu-")
    assert objects["Secret", "own"] == own
    assert "--keep eu-nats-0,eu-nats-1,eu-nats-2;" in json.dumps(objects["Job", "nats-scale"])
