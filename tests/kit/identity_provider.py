"""An OpenID Connect provider on loopback. PyJWT makes its keys' JWKs and its tokens."""

from __future__ import annotations

import base64
import json
import ssl
import threading
import time
from contextlib import ExitStack
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from tests.kit.certificates import CertificateAuthority

DISCOVERY = "/.well-known/openid-configuration"
_CURVES = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}


class SigningKey:
    def __init__(self, key_id: str, algorithm: str = "ES256", *, rsa_bits: int = 2048) -> None:
        self.key_id, self.algorithm = key_id, algorithm
        if algorithm in _CURVES:
            self.private: Any = ec.generate_private_key(_CURVES[algorithm])
        elif algorithm == "EdDSA":
            self.private = ed25519.Ed25519PrivateKey.generate()
        else:
            self.private = rsa.generate_private_key(65537, rsa_bits)
        public = jwt.get_algorithm_by_name(algorithm).to_jwk(self.private.public_key(), as_dict=True)
        self.jwk = {**public, "kid": key_id, "use": "sig", "alg": algorithm}

    def sign(self, claims: dict[str, Any], **header: Any) -> str:
        """Sign any claims and header, without PyJWT's checks. A value of None is left out."""
        signed = encode_parts({"alg": self.algorithm, "typ": "JWT", "kid": self.key_id} | header, claims)
        return f"{signed}.{encode_part(jwt.get_algorithm_by_name(self.algorithm).sign(signed.encode(), self.private))}"


@cache
def shared_key(key_id: str, algorithm: str = "RS256") -> SigningKey:
    return SigningKey(key_id, algorithm)


def encode_part(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def encode_parts(*parts: dict[str, Any]) -> str:
    present = ({name: value for name, value in part.items() if value is not None} for part in parts)
    return ".".join(encode_part(json.dumps(part).encode()) for part in present)


def key_set(*keys: SigningKey) -> str:
    return json.dumps({"keys": [key.jwk for key in keys]})


def usual_claims(issuer: str, **changes: Any) -> dict[str, Any]:
    usual = {"iss": issuer, "aud": "nats", "sub": "till7", "groups": ["staff", "tills"], "exp": int(time.time()) + 3600}
    return usual | changes


class IdentityProvider(ExitStack):
    """Serves `keys` over HTTPS, and signs with the last one. `documents` replaces or adds responses, by path.

    While `is_down`, it closes each connection. While `answers` is clear, requests wait. `requests` lists their paths.
    A document that is bytes is sent as it is, as the content of the encoding gzip.
    """

    def __init__(self, authority: CertificateAuthority, *, path: str = "") -> None:
        super().__init__()
        self.keys = [SigningKey("first")]
        self.documents: dict[str, Any] = {}
        self.requests: list[str] = []
        self.bearer_token = ""
        self.is_down = False
        self.answers = threading.Event()
        self.answers.set()
        self.ca_file = authority.ca_file
        certificate, context = authority.issue_server("provider"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate.cert_file, certificate.key_file)
        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), self._build_handler()))
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.handle_error = lambda request, address: None  # A server under test may be killed during a request.
        self._path = path
        self.url = f"https://127.0.0.1:{server.server_port}{path}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        self.callback(server.shutdown)
        self.callback(self.answers.set)

    def token(self, **claims: Any) -> str:
        key = self.keys[-1]
        return jwt.encode(usual_claims(self.url, **claims), key.private, key.algorithm, {"kid": key.key_id})

    def block(self, rules: str, more: str = "") -> str:
        """Return an entry of `issuers`."""
        return f'{{ issuer: "{self.url}", audience: nats, ca_file: "{self.ca_file}", rules: [{rules}]\n{more} }}'

    def _find_document(self, path: str) -> Any:
        usual = {
            DISCOVERY: {"issuer": self.url, "jwks_uri": f"{self.url}/keys"},
            "/keys": {"keys": [key.jwk for key in self.keys]},
        }
        return (usual | self.documents).get(path)

    def _build_handler(self) -> type[BaseHTTPRequestHandler]:
        provider = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                provider.requests.append(path := self.path.removeprefix(provider._path))
                provider.answers.wait()
                if provider.is_down:
                    return
                document = provider._find_document(path)
                if provider.bearer_token and self.headers["Authorization"] != f"Bearer {provider.bearer_token}":
                    self.send_error(401)
                elif document is None:
                    self.send_error(404)
                else:
                    body = document if isinstance(document, bytes) else json.dumps(document).encode()
                    self.send_response(200)
                    if isinstance(document, bytes):
                        self.send_header("Content-Encoding", "gzip")
                    self.send_header("Content-Length", str(len(body)))
                    self.end_headers()
                    self.wfile.write(body)

            do_POST = do_GET

            def log_message(self, *_: object) -> None:
                pass

        return Handler
