"""As much of S3, of STS, of SSO and of the metadata services as a backup uses, in memory and on loopback."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qs, urlsplit

from tests.kit.certificates import CertificateAuthority

WEB_TOKEN = "never-printed-web-token"
SSO_TOKEN = "never-printed-sso-token"
_EXPIRY = "2100-01-01T00:00:00Z"


class Refusal(NamedTuple):
    """An error response. With the status 0, the connection is closed instead."""

    status: int
    code: str = ""


class AwsMock:
    """The bucket has Object Lock, so it refuses an upload without a checksum. `refuse` gets a method and a key."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.refuse: Callable[[str, str], Refusal | None] = lambda method, key: None
        self.token_responses: list[tuple[int, str]] = []
        """The status and the body of the next responses to a web identity, in place of its keys."""
        self.access_keys: set[str] = set()
        self.regions: set[str] = set()
        self.metadata_requests = 0
        self.role_signers: list[str] = []
        """The access key of each request to assume a role."""
        self.strays: list[str] = []
        """The requests for other hosts. The mock is their proxy, and passes none on."""
        self.environment: dict[str, str] = {}
        """Points every client at the mock, and has no credentials."""


class _Handler(BaseHTTPRequestHandler):
    mock: AwsMock

    def log_message(self, *_: object) -> None:
        pass

    def _answer(self, status: int, body: bytes | str = b"") -> None:
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        self.wfile.write(body)

    def _refuse(self, refusal: Refusal) -> None:
        if refusal.status:
            self._answer(refusal.status, f"<Error><Code>{refusal.code}</Code><Message>mocked</Message></Error>")

    def _serve(self) -> None:
        url, body = urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        query = {name: values[0] for name, values in parse_qs(url.query).items()}
        if self.command == "POST":
            query |= {name: values[0] for name, values in parse_qs(body.decode()).items()}
        if not self.path.startswith("/"):
            self.mock.strays.append(self.path)
            self._refuse(Refusal(403, "NotTheMock"))
        elif url.path.startswith("/latest/"):
            self._serve_metadata(url.path)
        elif query.get("Action") == "AssumeRoleWithWebIdentity":
            self._serve_web_identity(query["WebIdentityToken"])
        elif query.get("Action") == "AssumeRole":
            self.mock.role_signers += re.findall(r"Credential=(\w+)/", self.headers["Authorization"])
            self._hand_out("AssumeRole", "ASSUMED")
        elif url.path == "/federation/credentials":
            self._serve_sso()
        else:
            self._serve_s3(url.path.removeprefix("/bucket").lstrip("/"), query, body)

    do_GET = do_PUT = do_POST = do_DELETE = do_CONNECT = _serve

    def _serve_metadata(self, path: str) -> None:
        self.mock.metadata_requests += 1
        keys = {"AccessKeyId": "INSTANCE", "SecretAccessKey": "secret", "Token": "token", "Expiration": _EXPIRY}
        self._answer(200, json.dumps(keys) if path.endswith("/role") else "role")

    def _serve_web_identity(self, token: str) -> None:
        if self.mock.token_responses:
            self._answer(*self.mock.token_responses.pop(0))
        elif token == WEB_TOKEN:
            self._hand_out("AssumeRoleWithWebIdentity", "WEB")
        else:
            self._answer(400, "<ErrorResponse><Error><Code>InvalidIdentityToken</Code></Error></ErrorResponse>")

    def _hand_out(self, action: str, access_key: str) -> None:
        fields = {
            "AccessKeyId": access_key,
            "SecretAccessKey": "secret",
            "SessionToken": "token",
            "Expiration": _EXPIRY,
        }
        text = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
        for name in ("Credentials", f"{action}Result", f"{action}Response"):
            text = f"<{name}>{text}</{name}>"
        self._answer(200, text)

    def _serve_sso(self) -> None:
        if self.headers["x-amz-sso_bearer_token"] != SSO_TOKEN:
            return self._answer(401, "{}")
        keys = {"accessKeyId": "SSO", "secretAccessKey": "secret", "sessionToken": "token", "expiration": 4 * 10**12}
        return self._answer(200, json.dumps({"roleCredentials": keys}))

    def _serve_s3(self, key: str, query: dict[str, str], body: bytes) -> None:
        mock, checksum = self.mock, base64.b64encode(hashlib.sha256(body).digest()).decode()
        access_key, region = re.findall(r"Credential=(\w+)/\d+/([\w-]+)", self.headers["Authorization"])[0]
        mock.access_keys.add(access_key)
        mock.regions.add(region)
        if refusal := mock.refuse(self.command, key):
            self._refuse(refusal)
        elif self.command == "PUT" and self.headers.get("x-amz-checksum-sha256") != checksum:
            self._refuse(Refusal(400, "InvalidRequest"))
        elif self.command == "PUT":
            mock.objects[key] = body
            self._answer(200)
        elif self.command == "DELETE":
            mock.objects.pop(key, None)
            self._answer(204)
        elif "list-type" in query:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            rows = "".join(
                f"<Contents><Key>{name}</Key><Size>{len(data)}</Size><LastModified>{now}</LastModified></Contents>"
                for name, data in list(mock.objects.items())
                if name.startswith(query["prefix"])
            )
            self._answer(200, f"<ListBucketResult>{rows}</ListBucketResult>")
        else:
            self._answer(200 if key in mock.objects else 404, mock.objects.get(key, b""))


@contextmanager
def aws_mock(folder: Path) -> Iterator[AwsMock]:
    """Serve the bucket `bucket` until the block exits. The commands reach STS and SSO only over TLS."""
    mock, authority = AwsMock(), CertificateAuthority(folder)
    plain, secure = (ThreadingHTTPServer(("127.0.0.1", 0), type("Handler", (_Handler,), {"mock": mock})) for _ in "12")
    certificate = authority.issue("sts", subject=[("CN", "sts")], ip=["127.0.0.1"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.cert_file, certificate.key_file)
    secure.socket = context.wrap_socket(secure.socket, server_side=True)
    mock.environment = {
        "HOME": str(folder),
        **dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY"), f"http://127.0.0.1:{plain.server_port}"),
        "NO_PROXY": "127.0.0.1",
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{plain.server_port}",
        "AWS_EC2_METADATA_SERVICE_ENDPOINT": f"http://127.0.0.1:{plain.server_port}",
        "AWS_ENDPOINT_URL_STS": f"https://127.0.0.1:{secure.server_port}",
        "AWS_ENDPOINT_URL_SSO": f"https://127.0.0.1:{secure.server_port}",
        "AWS_CA_BUNDLE": str(authority.ca_file),
    }
    for server in (plain, secure):
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    try:
        yield mock
    finally:
        for server in (plain, secure):
            server.shutdown()
            server.server_close()
    assert not mock.strays
