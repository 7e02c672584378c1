"""Runs a rendered chart as plain processes, in the order in which Helm and Kubernetes would.

Each pod is a `Container` on a host of a lab. A hosts file stands in for the headless service, SIGHUP for the reloader,
and entering a pod's namespaces for `kubectl exec`.
"""

import base64
import os
import re
import shutil
import signal
from contextlib import ExitStack

from natsfleet.shared.telemetry.boundary import REPORT_FILE_VARIABLE
from natsfleet.tools.probe import probe
from tests.kit.eventually import eventually_blocking
from tests.kit.lab import lab_of_hosts
from tests.kit.servers import ServerKind
from tests.operations.containers import Container, Mount
from tests.operations.host import installed_build
from tests.operations.image import Image
from tests.operations.kubernetes.chart import render

_KUBECTL_EXEC = ["kubectl", "exec", "statefulset/nats", "--container=nats", "--"]
_ROOTS = Mount("/etc/ssl/certs", "/etc/ssl/certs", is_read_only=True, is_volume=False)
"""The base image has these too."""


class UpgradeError(Exception):
    """A hook has failed. The message is its log."""


class Release(ExitStack):
    """The Helm release `nats`. `secrets` has the files of each secret, by name."""

    def __init__(self, folder):
        super().__init__()
        self.lab = self.enter_context(lab_of_hosts(ServerKind.NATSFLEET, folder, families=(4,)))
        self._folder, self._roots = folder, {}
        self.image, self.secrets, self.pods, self.objects = Image(installed_build()), {}, {}, {}
        self.callback(self._remove_all)

    def _remove_all(self):
        for name, pod in self.pods.items():
            pod.kill()
            print(f"--- {name}\n{pod.logs()[-6000:]}")

    @property
    def _spec(self):
        return self.objects["StatefulSet", "nats"]["spec"]["template"]["spec"]

    def upgrade(self, replicas, *flags, via="nats-0"):
        """Install or upgrade the release. `via` is the pod that kubectl chooses for the hook."""
        objects = render(f"--set=config.cluster.replicas={replicas}", *flags)
        if self.objects:
            hook = objects["Job", "nats-scale"]
            assert "pre-upgrade" in hook["metadata"]["annotations"]["helm.sh/hook"]
            for _ in range(hook["spec"]["completions"]):
                if (result := self.run_job(hook["spec"], via=via)).returncode:
                    raise UpgradeError(result.stderr)
        self.objects = objects
        if generated := objects.get(("Secret", "nats-secrets")):
            values = {key: base64.b64decode(text).decode() for key, text in generated["data"].items()}
            self.secrets.setdefault("nats-secrets", values)  # Helm looks the earlier values up.
        self._write_files("config", objects["ConfigMap", "nats-config"]["data"])
        for pod in self.pods.values():
            pod.signal(signal.SIGHUP)
        self.scale(objects["StatefulSet", "nats"]["spec"]["replicas"])

    def run_job(self, spec, *, via="nats-0"):
        [container] = spec["template"]["spec"]["containers"]
        command = [*container["command"], *container["args"]]
        assert command[: len(_KUBECTL_EXEC)] == _KUBECTL_EXEC
        result = self.pods[via].execute(*command[len(_KUBECTL_EXEC) :])
        print(f"job in {via} exited with {result.returncode}:\n{result.stdout}{result.stderr}")
        return result

    def scale(self, replicas):
        """Do what `kubectl scale` does, and wait for the new pods."""
        wanted = [f"nats-{number}" for number in range(replicas)]
        self.delete(*(name for name in self.pods if name not in wanted))
        for name in (added := [name for name in wanted if name not in self.pods]):
            self.start(name)
        for name in added:
            self.until_started(name)

    def delete(self, *names):
        """Stop pods with their preStop hook, which must end them within their grace period."""
        for name in names:
            command = self._spec["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
            hook = self.pods[name].execute(*command)
            # A node without clients can stop before the hook has exited. The kernel then kills the rest of the container.
            assert hook.returncode in (0, -signal.SIGKILL), hook.stderr
            self.pods[name].signal(signal.SIGTERM)
        for name in names:
            assert self.pods[name].wait(self._spec["terminationGracePeriodSeconds"]) == 0
            del self.pods[name]
            shutil.rmtree(self._roots.pop(name))
        self._write_hosts()

    def start(self, name):
        """Create a pod, with a new address and the volume that its name has had."""
        server, security = self._spec["containers"][0], self._spec["securityContext"]
        self.lab.namespace(name)
        self.lab.renumber(name)
        report = Mount(os.environ[REPORT_FILE_VARIABLE], "/internal-errors", is_read_only=False, is_volume=False)
        variables = [*self._list_variables(name), f"{REPORT_FILE_VARIABLE}={report.target}"]
        config = self.image.config | {"Cmd": server["args"], "User": f"{security['runAsUser']}:{security['fsGroup']}"}
        config["Env"] += variables
        mounts = [
            Mount(self._create_volume(name, each["name"]), each["mountPath"], False, False)
            for each in server["volumeMounts"]
        ]
        root = self._roots[name] = self._folder / f"{name}-root"
        self.pods[name] = Container(config, {}, self.image, root=root, hosts="", mounts=[*mounts, report, _ROOTS])
        self._write_hosts()
        self.pods[name].start(self.lab.namespace(name))

    def _list_variables(self, name):
        server, values = self._spec["containers"][0], {}
        for source in server.get("envFrom", ()):
            values |= self.secrets[source["secretRef"]["name"]]
        for entry in server["env"]:
            if "value" in entry:
                values[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], entry["value"])
            elif reference := entry["valueFrom"].get("secretKeyRef"):
                values[entry["name"]] = self.secrets[reference["name"]][reference["key"]]
            else:
                assert entry["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}
                values[entry["name"]] = name
        return [f"{key}={value}" for key, value in values.items()]

    def _create_volume(self, pod, name):
        volume = next((each for each in self._spec["volumes"] if each["name"] == name), {})
        if "configMap" in volume:
            return self._folder / "config"
        if "secret" in volume:
            return self._write_files(f"secret-{name}", self.secrets[volume["secret"]["secretName"]])
        (path := self._folder / pod / name).mkdir(parents=True, exist_ok=True)
        os.chown(path, 0, self._spec["securityContext"]["fsGroup"])
        path.chmod(0o2775)
        return path

    def _write_files(self, folder, files):
        (path := self._folder / folder).mkdir(exist_ok=True)
        for name, text in files.items():
            (path / "new").write_text(text)
            (path / "new").replace(path / name)
        return path

    def _write_hosts(self):
        records = "".join(f"{self.lab.ip(name)} {name}.nats-headless\n" for name in self.pods)
        for root in self._roots.values():
            (root / "etc/hosts.new").write_text(f"127.0.0.1 localhost\n{records}")
            (root / "etc/hosts.new").replace(root / "etc/hosts")

    @property
    def token(self):
        return self.secrets["nats-secrets"]["client-token"]

    def get(self, name, path):
        """Read a page as Prometheus does."""
        return probe(f"http://{self.lab.ip(name)}:8222{path}", token=self.secrets["nats-secrets"]["scrape-token"])

    def until_started(self, name):
        """Wait until a pod passes its three probes."""
        paths = [
            self._spec["containers"][0][f"{kind}Probe"]["httpGet"]["path"]
            for kind in ("startup", "readiness", "liveness")
        ]
        eventually_blocking(
            lambda: all(probe(f"http://{self.lab.ip(name)}:8222{path}").status == 200 for path in paths),
            within_s=120,
            what=f"the probes of {name}",
        )

    def natsfleet(self, *arguments, via="nats-0"):
        """Run a command in a pod, and return its output."""
        result = self.pods[via].execute("natsfleet", *arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout + result.stderr
