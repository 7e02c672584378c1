"""An OCSP responder on a free loopback port, with a CA whose certificates point to it."""

from __future__ import annotations

import datetime
import threading
from base64 import b64decode
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import ocsp
from cryptography.x509.oid import AuthorityInformationAccessOID

from tests.kit.pki import CA, LOOPBACK, Issued, issue

MUST_STAPLE = x509.TLSFeature([x509.TLSFeatureType.status_request])


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """What the responder says about a certificate.

    `status` is good, revoked, unknown, or else down (HTTP 503), garbage or slow (good, once `release` is set).
    `valid_s` is the period relative to now. `signer` replaces the issuer, and `about` the certificate.
    """

    status: str = "good"
    valid_s: tuple[int, int | None] = (-5, 3600)
    signer: Issued | None = None
    about: Issued | None = None


def build_response(certificate: Issued, answer: Answer) -> bytes:
    """Return the signed DER response."""
    about = answer.about or certificate
    assert about.issuer is not None and certificate.issuer is not None
    signer, now = answer.signer or certificate.issuer, datetime.datetime.now(datetime.UTC)
    start, end = answer.valid_s
    builder = ocsp.OCSPResponseBuilder().add_response(
        cert=about.certificate,
        issuer=about.issuer.certificate,
        algorithm=hashes.SHA1(),
        cert_status=ocsp.OCSPCertStatus["GOOD" if answer.status == "slow" else answer.status.upper()],
        this_update=now + datetime.timedelta(seconds=start),
        next_update=None if end is None else now + datetime.timedelta(seconds=end),
        revocation_time=now if answer.status == "revoked" else None,
        revocation_reason=None,
    )
    builder = builder.responder_id(ocsp.OCSPResponderEncoding.NAME, signer.certificate)
    if answer.signer is not None:
        builder = builder.certificates([signer.certificate])
    return builder.sign(signer.key, hashes.SHA256()).public_bytes(Encoding.DER)


class OcspResponder(ThreadingHTTPServer):
    """Answers for the certificates from `issue`. Set `refuses_post` to accept only GET."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.root = issue("OCSP root", CA)
        self.release = threading.Event()
        self.refuses_post = False
        self._answers: dict[int, tuple[Issued, Answer]] = {}
        self._requests: Counter[int] = Counter()

    def issue(
        self, name: str, *extensions: x509.ExtensionType, answer: Answer | None = None, issuer: Issued | None = None
    ) -> Issued:
        """Issue a certificate for loopback that names this responder."""
        access = x509.AccessDescription(AuthorityInformationAccessOID.OCSP, x509.UniformResourceIdentifier(self.url))
        issued = issue(
            name, LOOPBACK, x509.AuthorityInformationAccess([access]), *extensions, issuer=issuer or self.root
        )
        self.set(issued, answer or Answer())
        return issued

    def set(self, certificate: Issued, answer: Answer) -> None:
        self._answers[certificate.certificate.serial_number] = certificate, answer

    def requests(self, certificate: Issued) -> int:
        """Return how many requests about the certificate have arrived."""
        return self._requests[certificate.certificate.serial_number]

    def respond(self, request: bytes) -> bytes | None:
        serial = ocsp.load_der_ocsp_request(request).serial_number
        certificate, answer = self._answers[serial]
        self._requests[serial] += 1
        if answer.status == "slow":
            self.release.wait()
        if answer.status == "down":
            return None
        return b"<html>" if answer.status == "garbage" else build_response(certificate, answer)


class _Handler(BaseHTTPRequestHandler):
    server: OcspResponder

    def do_GET(self) -> None:
        self._send(self.server.respond(b64decode(unquote(self.path[1:]))))

    def do_POST(self) -> None:
        request = self.rfile.read(int(self.headers["Content-Length"]))
        self._send(None if self.server.refuses_post else self.server.respond(request))

    def _send(self, body: bytes | None) -> None:
        with suppress(ConnectionError):
            self.send_response(503 if body is None else 200)
            self.send_header("Content-Length", str(len(body or b"")))
            self.end_headers()
            self.wfile.write(body or b"")

    def log_message(self, format: str, *args: object) -> None:
        return


@contextmanager
def ocsp_responder() -> Iterator[OcspResponder]:
    """Run a responder in threads of its own."""
    with OcspResponder() as responder:
        threading.Thread(target=responder.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield responder
        finally:
            responder.release.set()
            responder.shutdown()
