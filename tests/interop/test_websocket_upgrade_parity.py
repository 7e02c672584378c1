"""Send identical WebSocket upgrade requests to nats-server and to our parser, and compare status, headers and body.

`DIFFERENCES` lists the intentional differences. Header order, `Date`, and the `Connection` header of rejections
(natsfleet always closes) are ignored.
"""

from __future__ import annotations

import datetime
import json
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from natsfleet.router.websocket.upgrade import NeedMore, UpgradeAccepted, UpgradeMachine, UpgradeRules, upgrade_rules
from natsfleet.shared.config.options.listeners import WebsocketOptions
from tests.kit.eventually import eventually_blocking

DEADLINE_S = 10.0
POLL_S = 0.01
FIELDS = {
    "Host": "h",
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
    "Sec-WebSocket-Version": "13",
}


def request(line: str = "GET / HTTP/1.1", **changes: str | list[str] | None) -> bytes:
    """Build an upgrade request. `X_Y="v"` sets a header, a list repeats it, and None removes it."""
    fields = {**FIELDS, **{name.replace("_", "-"): value for name, value in changes.items()}}
    lines = [line]
    for name, value in fields.items():
        values = value if isinstance(value, list) else [value]
        lines += [f"{name}: {item}" for item in values if item is not None]
    return "\r\n".join([*lines, "", ""]).encode("latin-1")


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    """A normalized HTTP response. `line` is None if the connection closed without a response."""

    line: str | None
    fields: tuple[str, ...] = ()
    body: str = field(default="")

    @classmethod
    def parse(cls, response: bytes) -> Response:
        if not response:
            return cls(line=None)
        head, _, body = response.partition(b"\r\n\r\n")
        line, *fields = head.decode("latin-1").split("\r\n")
        if " 101 " in line:
            return cls(line=line, fields=tuple(sorted(fields)))
        fields = [item for item in fields if not item.startswith(("Date: ", "Connection: "))]
        return cls(line=line, fields=tuple(sorted(fields)), body=body.decode("latin-1"))

    def status_code(self) -> str | None:
        """Return only the status code.

        For malformed HTTP, the rest comes from Go's HTTP library and not from nats-server.
        """
        return self.line.split()[1] if self.line else None


class NatsServer:
    """A nats-server with a WebSocket listener."""

    def __init__(self, directory: Path, config: str, *, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        (directory / "server.conf").write_text('listen: "127.0.0.1:-1"\n' + config)
        command = [find_nats_server(), "-c", str(directory / "server.conf"), "--ports_file_dir", str(directory)]
        with (directory / "log").open("wb") as log:
            self.process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
        self._directory = directory
        self._port: int | None = None

    def port(self) -> int:
        def describe_failure() -> AssertionError:
            return AssertionError("nats-server did not start:\n" + (self._directory / "log").read_text())

        def read_port() -> int | None:
            if self.process.poll() is not None:
                raise describe_failure()
            text = "".join(path.read_text() for path in self._directory.glob("*.ports"))
            return int(json.loads(text)["websocket"][0].rpartition(":")[2]) if text.endswith("}") else None

        if self._port is None:
            self._port = eventually_blocking(read_port, within_s=DEADLINE_S, poll_s=POLL_S, error=describe_failure)
        return self._port

    def send(self, data: bytes) -> Response:
        with socket.create_connection(("127.0.0.1", self.port()), timeout=DEADLINE_S) as plain:
            if self._tls is None:
                return Response.parse(self._exchange(plain, data))
            with self._tls.wrap_socket(plain, server_hostname="localhost") as secured:
                return Response.parse(self._exchange(secured, data))

    def _exchange(self, connection: socket.socket, data: bytes) -> bytes:
        connection.sendall(data)
        response = b""
        while not self._is_complete(response, head_request=data.startswith(b"HEAD ")):
            try:
                more = connection.recv(65_536)
            except ConnectionResetError:
                break
            if not more:
                break
            response += more
        return response

    @staticmethod
    def _is_complete(response: bytes, *, head_request: bool) -> bool:
        head, separator, body = response.partition(b"\r\n\r\n")
        if not separator:
            return False
        if b" 101 " in head.partition(b"\r\n")[0] or head_request:
            return True
        for item in head.split(b"\r\n"):
            name, _, value = item.partition(b": ")
            if name == b"Content-Length":
                return len(body) >= int(value)
        return False


def find_nats_server() -> str:
    venv_binary = Path(sys.executable).with_name("nats-server")
    found = shutil.which("nats-server") or (str(venv_binary) if venv_binary.exists() else None)
    assert found is not None, "nats-server not found on PATH or next to the interpreter"
    return found


@contextmanager
def run_nats_server(directory: Path, config: str, *, tls: ssl.SSLContext | None = None) -> Iterator[NatsServer]:
    server = NatsServer(directory, config, tls=tls)
    try:
        server.port()
        yield server
    finally:
        server.process.terminate()
        server.process.wait(DEADLINE_S)


def our_response(rules: UpgradeRules, data: bytes) -> bytes:
    outcome = UpgradeMachine(rules).receive(data)
    assert not isinstance(outcome, NeedMore)
    return outcome.response


@dataclass(frozen=True, slots=True, kw_only=True)
class Pair:
    """A running nats-server and natsfleet's upgrade rules for the same configuration."""

    real: NatsServer
    rules: UpgradeRules

    def check(self, data: bytes) -> None:
        assert Response.parse(our_response(self.rules, data)) == self.real.send(data)

    def check_status(self, data: bytes) -> None:
        assert Response.parse(our_response(self.rules, data)).status_code() == self.real.send(data).status_code()


@pytest.fixture(scope="module")
def plain(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    config = """
websocket {
  listen: "127.0.0.1:-1"
  no_tls: true
  compression: true
  headers {
    X-Foo: bar
    "x-lower": "b c"
  }
}
"""
    headers = {"X-Foo": "bar", "x-lower": "b c"}
    rules = upgrade_rules(WebsocketOptions(no_tls=True, compression=True, headers=headers), tls=False)
    with run_nats_server(tmp_path_factory.mktemp("plain"), config) as real:
        yield Pair(real=real, rules=rules)


@pytest.fixture(scope="module")
def everything_on(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    directory = tmp_path_factory.mktemp("everything")
    config = f"""
server_name: x
jetstream {{ store_dir: "{directory}" }}
mqtt {{ listen: "127.0.0.1:-1" }}
leafnodes {{ listen: "127.0.0.1:-1" }}
websocket {{
  listen: "127.0.0.1:-1"
  no_tls: true
}}
"""
    rules = upgrade_rules(WebsocketOptions(no_tls=True), tls=False, leafnodes=True, mqtt=True)
    with run_nats_server(directory, config) as real:
        yield Pair(real=real, rules=rules)


@pytest.fixture(scope="module")
def same_origin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    config = 'websocket {\n listen: "127.0.0.1:-1"\n no_tls: true\n same_origin: true\n}\n'
    rules = upgrade_rules(WebsocketOptions(no_tls=True, same_origin=True), tls=False)
    with run_nats_server(tmp_path_factory.mktemp("same"), config) as real:
        yield Pair(real=real, rules=rules)


ALLOWED_ORIGINS = ("http://a.com", "http://b.com:8080", "https://C.com", "http://[::1]:90", "http://b.com")


@pytest.fixture(scope="module", params=[False, True], ids=["listed", "listed-and-same"])
def listed(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    both: bool = request.param
    config = f"""
websocket {{
  listen: "127.0.0.1:-1"
  no_tls: true
  same_origin: {str(both).lower()}
  allowed_origins: {json.dumps(ALLOWED_ORIGINS)}
}}
"""
    rules = upgrade_rules(WebsocketOptions(no_tls=True, same_origin=both, allowed_origins=ALLOWED_ORIGINS), tls=False)
    with run_nats_server(tmp_path_factory.mktemp("listed"), config) as real:
        yield Pair(real=real, rules=rules)


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    directory = tmp_path_factory.mktemp("secured")
    write_certificate(directory)
    config = f"""
websocket {{
  listen: "127.0.0.1:-1"
  same_origin: true
  tls {{
    cert_file: "{directory}/cert.pem"
    key_file: "{directory}/key.pem"
  }}
}}
"""
    rules = upgrade_rules(WebsocketOptions(same_origin=True), tls=True)
    trust = ssl.create_default_context(cafile=str(directory / "cert.pem"))
    with run_nats_server(directory, config, tls=trust) as real:
        yield Pair(real=real, rules=rules)


def write_certificate(directory: Path) -> None:
    """Write a self-signed certificate for localhost."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "localhost")])
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    (directory / "cert.pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    (directory / "key.pem").write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )


@pytest.mark.parametrize(
    "data",
    [
        request(),
        request("GET /any/path?x=/mqtt HTTP/1.1"),
        request("GET http://other/foo HTTP/1.1"),
        request("GET / HTTP/1.0"),
        request("GET / HTTP/1.2"),
        request().replace(b"\r\n", b"\n"),
        request(Upgrade="foo, WebSocket"),
        request(Upgrade=["x", "websocket"]),
        request(Connection="keep-alive, upgrade"),
        request(Connection=["keep-alive", "Upgrade"]),
        request(Sec_WebSocket_Version="12, 13"),
        request(Sec_WebSocket_Version=["12", "13"]),
        request(Sec_WebSocket_Key=" dGhlIHNhbXBsZSBub25jZQ== "),
        request(Sec_WebSocket_Key="dGhlIHNhbXBsZSBub25jZR=="),
        request(Sec_WebSocket_Key=[FIELDS["Sec-WebSocket-Key"], "x"]),
        request(Sec_WebSocket_Extensions="permessage-deflate"),
        request(Sec_WebSocket_Extensions="permessage-deflate; client_max_window_bits"),
        request(Sec_WebSocket_Extensions="foo, Permessage-Deflate;server_no_context_takeover"),
        request(Sec_WebSocket_Extensions=["foo", " permessage-deflate "]),
        request(Sec_WebSocket_Extensions="permessage-deflatex"),
        request(Nats_No_Masking="true", Sec_WebSocket_Extensions="permessage-deflate"),
        request(Nats_No_Masking="True"),
        request(Nats_No_Masking="false, true"),
        request(Nats_No_Masking=["true", "false"]),
        request(Sec_WebSocket_Protocol="nats"),
        request(Content_Length="0"),
        request(Expect="100-continue"),
        request(X_Foo="a\r\n b"),
        request(X_Foo="\xe9"),
        request(Origin="http://anything"),
        request(Cookie="a=b", X_Forwarded_For="1.2.3.4", User_Agent="Mozilla/5.0"),
    ],
)
def test_accepted_upgrade_responses_match(plain: Pair, data: bytes) -> None:
    plain.check(data)
    assert isinstance(UpgradeMachine(plain.rules).receive(data), UpgradeAccepted)


@pytest.mark.parametrize(
    "data",
    [
        request("POST / HTTP/1.1"),
        request("POST / HTTP/1.1", Content_Length="3") + b"abc",
        request("HEAD / HTTP/1.1"),
        request("get / HTTP/1.1"),
        request("POST / HTTP/1.1", Upgrade=None),
        request(Host=""),
        request(Upgrade=None),
        request(Upgrade="foo"),
        request(Upgrade="websocket/13"),
        request(Connection=None),
        request(Connection="close"),
        request(Sec_WebSocket_Key=None),
        request(Sec_WebSocket_Key=""),
        request(Sec_WebSocket_Key="abc"),
        request(Sec_WebSocket_Key="dGhlIHNhbXBsZSBub25jZQ"),
        request(Sec_WebSocket_Key="YWFhYWFhYWFhYWFhYWFh"),
        request(Sec_WebSocket_Key="YWFhYWFhYWFhYWFhYWFhYWE="),
        request(Sec_WebSocket_Key="_____________________w=="),
        request(Sec_WebSocket_Key="dGhlIHNhbXBs ZSBub25jZQ=="),
        request(Sec_WebSocket_Version=None),
        request(Sec_WebSocket_Version="12"),
        request(Sec_WebSocket_Version="013"),
        request("GET /mqtt HTTP/1.1"),
        request("GET /x/mqtt?y HTTP/1.1", Sec_WebSocket_Protocol="mqtt"),
        request("POST /mqtt HTTP/1.1", Upgrade=None),
        request(Upgrade=None) + b"early",
        request() + b"early",
        request(Content_Length="3") + b"abc",
        request(Transfer_Encoding="chunked") + b"0\r\n\r\n",
    ],
)
def test_rejected_upgrade_responses_match(plain: Pair, data: bytes) -> None:
    plain.check(data)


@pytest.mark.parametrize(
    "data",
    [
        b"hello\r\n\r\n",
        b"\r\n\r\n",
        b"CONNECT {}\r\n",
        b"GET /\r\n\r\n",
        b"\r\n" + request(),
        request("GET / HTTP/2.0"),
        request("GET / HTTP/0.9"),
        request("GET / HTTP/1.x"),
        request("GET / http/1.1"),
        request("GET  / HTTP/1.1"),
        request("GET\t/ HTTP/1.1"),
        request("G(T / HTTP/1.1"),
        request("GET * HTTP/1.1"),
        request("GET foo HTTP/1.1"),
        request("GET /%zz HTTP/1.1"),
        request("GET /a\x01b HTTP/1.1"),
        request(Host=None),
        request("GET http://h/ HTTP/1.1", Host=None),
        request(Host=["h", "h"]),
        request(Host="h h"),
        request(Host="a/b"),
        request(Host="a@b"),
        request(X_Foo="a\x01b"),
        request(X_Foo="a\0b"),
        request(Transfer_Encoding="gzip"),
        request(Content_Length="x"),
        request()[:-2] + b"foo bar\r\n\r\n",
        request()[:-2] + b"fo o: bar\r\n\r\n",
        request()[:-2] + b"foo : bar\r\n\r\n",
        request()[:-2] + b": bar\r\n\r\n",
        request(X_Foo="a" * 1_100_000),
    ],
)
def test_malformed_http_status_matches(plain: Pair, data: bytes) -> None:
    plain.check_status(data)


@pytest.mark.parametrize(
    "target",
    [
        "/leafnode",
        "/a/b/leafnode",
        "/leafnode?x=y",
        "http://a.com/leafnode",
        "/LeafNode",
        "/leafnode/",
        "/xleafnode",
        "/leaf%6eode",
        "/mqtt",
        "/a/mqtt",
        "/mqtt?x",
        "/mqtt/",
        "/xmqtt",
    ],
)
@pytest.mark.parametrize("no_masking", [None, "true"])
def test_paths_select_the_same_protocol(everything_on: Pair, target: str, no_masking: str | None) -> None:
    everything_on.check(request(f"GET {target} HTTP/1.1", Nats_No_Masking=no_masking))


def test_mqtt_subprotocol_is_always_selected(everything_on: Pair) -> None:
    everything_on.check(request("GET /mqtt HTTP/1.1", Sec_WebSocket_Protocol="foo"))
    everything_on.check(request("POST /mqtt HTTP/1.1"))


ORIGINS = [
    "http://h",
    "http://h:80",
    "http://H",
    "https://h",
    "https://h:80",
    "http://h:81",
    "http://a.com",
    "http://A.com:80",
    "https://a.com",
    "https://a.com:80",
    "http://a.com:81",
    "http://b.com",
    "http://b.com:8080",
    "https://c.com",
    "https://c.com:443",
    "http://c.com:443",
    "http://[::1]:90",
    "http://[::1]",
    "http://a.com/path",
    "http://user@a.com",
    "HTTP://a.com",
    "ftp://a.com:80",
    "a.com",
    "//a.com",
    "/abs",
    "http://",
    "http://a.com:",
    "http://a.com:x",
    "http://a.com, http://b.com",
    "file://",
    "null",
    "",
]


@pytest.mark.parametrize("origin", ORIGINS)
def test_allowed_origins_check_matches(listed: Pair, origin: str) -> None:
    listed.check(request(Origin=origin))
    listed.check(request(Origin=origin, Host="a.com"))
    listed.check(request(Sec_WebSocket_Origin=origin))
    listed.check(request(Sec_WebSocket_Origin="http://evil", Origin=origin))
    listed.check(request(Origin=[origin, "http://a.com"]))


@pytest.mark.parametrize("origin", ORIGINS)
@pytest.mark.parametrize("host", ["h", "H:80", "h:8080", "[::1]", "h:", "h:x", "h:443", "a.com"])
def test_same_origin_check_matches(same_origin: Pair, host: str, origin: str) -> None:
    same_origin.check(request(Origin=origin, Host=host))


def test_absolute_uri_overrides_host_header(same_origin: Pair) -> None:
    same_origin.check(request("GET http://a.com/ HTTP/1.1", Origin="http://a.com"))
    same_origin.check(request("GET http://a.com/ HTTP/1.1", Origin="http://h"))


@pytest.mark.parametrize("origin", ["https://h", "https://h:443", "http://h", "http://h:443", "https://h:8080"])
@pytest.mark.parametrize("host", ["h", "h:443", "h:80", "h:8080"])
def test_same_origin_check_matches_over_tls(secured: Pair, host: str, origin: str) -> None:
    secured.check(request(Origin=origin, Host=host))


DIFFERENCES = [
    # With leafnodes disabled, nats-server returns 101 and then closes. natsfleet returns 404.
    (request("GET /leafnode HTTP/1.1"), "101", "404"),
    # nats-server accepts compression but ignores the requested window size, so the client aborts. natsfleet continues
    # without compression.
    (request(Sec_WebSocket_Extensions="permessage-deflate; server_max_window_bits=10"), "101", "101"),
    (request(Sec_WebSocket_Extensions="foo; permessage-deflate"), "101", "101"),
    # natsfleet buffers at most 64 KiB for an unauthenticated client.
    (request(X_Foo="a" * 100_000), "101", "431"),
    # natsfleet does not redirect to normalized paths, and rejects all other methods with 405.
    (request("GET //h/x HTTP/1.1"), "307", "101"),
    (request("OPTIONS * HTTP/1.1"), "200", "405"),
    (request("CONNECT h:80 HTTP/1.1"), "404", "405"),
    # HTTP/2 with prior knowledge.
    (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "400", "505"),
    # Non-ASCII bytes in the path.
    (request("GET /\xe9 HTTP/1.1"), "101", "400"),
]


@pytest.mark.parametrize(("data", "theirs", "ours"), DIFFERENCES)
def test_known_differences_still_apply(plain: Pair, data: bytes, theirs: str, ours: str) -> None:
    real, actual = plain.real.send(data), Response.parse(our_response(plain.rules, data))
    assert (real.status_code(), actual.status_code()) == (theirs, ours)
    assert real != actual
