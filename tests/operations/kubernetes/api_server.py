"""kube-apiserver and its etcd on loopback, without controllers or nodes."""

import json
import secrets
import subprocess
from contextlib import ExitStack

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually_blocking
from tests.kit.internal_errors import minimal_environment
from tests.kit.ports import free_ports
from tests.operations.host import run
from tests.operations.kubernetes.chart import NAMESPACE, find_program


class ApiServer(ExitStack):
    """`environment` makes kubectl and Helm its administrator. `url` is also the issuer of its tokens."""

    def __init__(self, folder):
        super().__init__()
        self._folder, self._authority = folder, CertificateAuthority(folder)
        self._port, self._etcd_port, self._peer_port = free_ports(3)
        self.url, self.ca_file = f"https://127.0.0.1:{self._port}", self._authority.ca_file
        self._token = secrets.token_hex(16)
        self.environment = self.log_in("administrator", self._token)

    def start(self):
        folder, etcd = self._folder, f"http://127.0.0.1:{self._etcd_port}"
        certificate = self._authority.issue_server()
        key = rsa.generate_private_key(65537, 2048).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
        (folder / "accounts.key").write_bytes(key)
        (folder / "tokens.csv").write_text(f"{self._token},administrator,1,system:masters\n")
        self.run(
            "etcd",
            f"--listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls=http://127.0.0.1:{self._peer_port}",
        )
        server = self.run(
            "kube-apiserver",
            f"""--etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={self._port}
            --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24
            --tls-cert-file={certificate.cert_file} --tls-private-key-file={certificate.key_file}
            --token-auth-file=tokens.csv --authorization-mode=RBAC --service-account-issuer={self.url}
            --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key""",
        )

        def is_ready():
            assert server.poll() is None, (folder / "kube-apiserver.log").read_text()[-3000:]
            command = [find_program("kubectl"), "get", "--raw=/readyz"]
            return subprocess.run(command, env=self.environment, capture_output=True).returncode == 0

        eventually_blocking(is_ready, within_s=180, poll_s=1, what="the API server")

    def run(self, name, flags):
        """Run a program beside the server, for as long as that runs."""
        with (self._folder / f"{name}.log").open("wb") as log:
            command = [find_program(name), *flags.split()]
            process = subprocess.Popen(command, cwd=self._folder, env=minimal_environment(), stdout=log, stderr=log)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def log_in(self, user, token):
        """Return the variables with which kubectl and Helm use a token."""
        cluster = {"server": self.url, "certificate-authority": str(self.ca_file)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": user, "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": user, "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        (path := self._folder / f"{user}.json").write_text(json.dumps(config))
        path.chmod(0o600)
        return {"KUBECONFIG": str(path), "HOME": str(self._folder)}

    def kubectl(self, *arguments, **options):
        return run(find_program("kubectl"), *arguments, **self.environment | options)

    def create(self, item, *flags, fails=False):
        """Create an object. An unknown field or a warning, such as one about the security profile, is an error."""
        strict = ("--validate=strict", "--warnings-as-errors")
        return self.kubectl("create", "--filename=-", *strict, *flags, stdin=json.dumps(item), fails=fails)
