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

    def __init__(self, port: int, *, tls_port: int, ca_file: str) -> None:
        self.tls_endpoint, self.ca_file = f"https://127.0.0.1:{tls_port}", ca_file
        endpoint = f"http://127.0.0.1:{port}"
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


@contextmanager
def s3_server(folder: Path) -> Iterator[S3Server]:
    """Run the server until the block exits."""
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
    server = S3Server(ports["s3.port"], tls_port=ports["s3.port.https"], ca_file=str(authority.ca_file))

    def takes_objects() -> bool:
        assert process.poll() is None, (folder / "log").read_text()[-3000:]
        with suppress(httpx.HTTPError, BaseError, FileNotFoundError):
            httpx.post(f"http://127.0.0.1:{ports['filer.port']}/buckets/{BUCKET}/", trust_env=False)
            return bool(server.bucket.put("ready", bytes(1 << 16)))
        return False

    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(command, cwd=folder, env={"HOME": str(folder)}, stdout=log, stderr=log)
    try:
        eventually_blocking(takes_objects, within_s=90, what="the S3 server")
        yield server
    finally:
        process.kill()
        process.wait()
