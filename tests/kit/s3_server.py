"""SeaweedFS as an S3 server on loopback, with one bucket and one key."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
from obstore.exceptions import BaseError
from obstore.store import S3Store

from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually_blocking
from tests.kit.ports import free_ports
from tests.kit.tools import find_tool

BUCKET = "backups"
ACCESS_KEY, SECRET_KEY = "test-access-key", "never-printed-secret"


class S3Server:
    """`environment` gives a command the key and the endpoint. With a key, the S3 library looks for no other."""

    def __init__(self, folder: Path) -> None:
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        names.append("s3.port.https")
        ports = dict(zip(names, free_ports(len(names)), strict=True))
        key = {"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}
        identity = {"name": "test", "credentials": [key], "actions": ["Admin", "Read", "Write", "List"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        command = [find_tool("weed"), "server", "-ip=127.0.0.1", "-dir=.", "-master.telemetry=false", "-s3"]
        command += ["-s3.config=s3.json", "-s3.port.iceberg=0", "-master.volumeSizeLimitMB=1024", "-volume.max=100"]
        command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
        command += [f"-{name}={port}" for name, port in ports.items()]
        authority = CertificateAuthority(folder)
        certificate = authority.issue("s3", subject=[("CN", "s3")], ip=["127.0.0.1"])
        command += [f"-s3.cert.file={certificate.cert_file}", f"-s3.key.file={certificate.key_file}"]
        self._command = command
        self._filer_port = ports["filer.port"]
        self._process: subprocess.Popen[bytes] | None = None
        self.folder = folder
        self.port = ports["s3.port"]
        self.tls_endpoint = f"https://127.0.0.1:{ports['s3.port.https']}"
        self.ca_file = str(authority.ca_file)
        endpoint = f"http://127.0.0.1:{self.port}"
        self.environment = {
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_ENDPOINT_URL": endpoint,
        }
        self.bucket = S3Store(
            BUCKET,
            config={"access_key_id": ACCESS_KEY, "secret_access_key": SECRET_KEY, "endpoint": endpoint},
            client_options={"allow_http": True},
            retry_config={"max_retries": 0},
        )

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        """Start the server, or start it again with its ports and objects, and wait until it takes objects."""
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                self._command, cwd=self.folder, env={"HOME": str(self.folder)}, stdout=log, stderr=log
            )
        eventually_blocking(self._takes_objects, within_s=90, what="the S3 server")

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _takes_objects(self) -> bool:
        assert self._process is not None and self._process.poll() is None, (self.folder / "log").read_text()[-3000:]
        with suppress(httpx.HTTPError, BaseError, FileNotFoundError):
            httpx.post(f"http://127.0.0.1:{self._filer_port}/buckets/{BUCKET}/", trust_env=False)
            return bool(self.bucket.put("ready", bytes(1 << 16)))
        return False


@contextmanager
def s3_server(folder: Path) -> Iterator[S3Server]:
    """Run the server until the block exits."""
    server = S3Server(folder)
    try:
        server.start()
        yield server
    finally:
        server.kill()
