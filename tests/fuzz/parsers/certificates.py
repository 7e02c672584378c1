"""PEM files, key pairs, certificates, distinguished names and OCSP responses."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import timedelta
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat
from cryptography.x509 import ocsp
from cryptography.x509.oid import AuthorityInformationAccessOID, ExtendedKeyUsageOID

from natsfleet.router.ocsp.cache import FILE_NAME, CacheEntry, ResponseCache, load_entries
from natsfleet.router.ocsp.responses import ChainLink, OcspError, Response, find_issuer, must_staple
from natsfleet.shared.cluster.certificate_auth import CertificateAuth
from natsfleet.shared.config.options.tls import OcspCacheOptions
from natsfleet.shared.config.pem import PemBlock, PemError, parse_pem
from natsfleet.shared.config.schema.key_pairs import KeyPairError, check_key_pair
from natsfleet.shared.identity.certificates import PeerCertificate, parse_certificate
from natsfleet.shared.identity.distinguished_names import parse_name
from natsfleet.shared.identity.errors import CertificateError, NameSyntaxError
from natsfleet.shared.wire.untrusted_json import InvalidJsonError
from tests.fuzz import der
from tests.fuzz.keys import EC_KEY, ED25519_KEY, NOW, NOW_NS, certify, key_bytes, rsa_key
from tests.fuzz.runner import Parser, as_text

SUBJECT: Final = r"CN=leaf+OU=a\,b,O=Org,C=US,DC=example,DC=com,1.2.3.4=other,2.5.4.45=id"
ROOT: Final = certify("CN=ca", ED25519_KEY, x509.BasicConstraints(ca=True, path_length=None))
LEAF: Final = certify(
    SUBJECT,
    EC_KEY,
    x509.SubjectAlternativeName(
        [
            x509.DNSName("*.example.com"),
            x509.RFC822Name("a@example.com"),
            x509.UniformResourceIdentifier("spiffe://example.com/a"),
            x509.IPAddress(ip_address("127.0.0.1")),
            x509.DirectoryName(ROOT.subject),
        ]
    ),
    x509.AuthorityInformationAccess(
        [
            x509.AccessDescription(
                AuthorityInformationAccessOID.OCSP, x509.UniformResourceIdentifier("http://127.0.0.1:1")
            )
        ]
    ),
    x509.TLSFeature([x509.TLSFeatureType.status_request]),
    x509.ExtendedKeyUsage([ExtendedKeyUsageOID.OCSP_SIGNING]),
    x509.KeyUsage(True, False, False, False, True, False, False, True, False),
    x509.CertificatePolicies([x509.PolicyInformation(x509.ObjectIdentifier("1.2.3"), ["text"])]),
    x509.NameConstraints([x509.DNSName("example.com")], None),
)
ROOT_DER, LEAF_DER = ROOT.public_bytes(Encoding.DER), LEAF.public_bytes(Encoding.DER)


def use_certificate(certificate: PeerCertificate) -> None:
    CertificateAuth(user="CN=leaf", hosts=("a.example.com",)).authorizes(certificate)
    msgspec.json.encode(certificate)


def parse_chain_link(certificate: bytes) -> ChainLink:
    must_staple(certificate)
    find_issuer(LEAF_DER, [certificate])
    return ChainLink(certificate, issuer=ROOT_DER)


def check_pem_blocks(blocks: list[PemBlock]) -> None:
    again = parse_pem(b"".join(block.encode() for block in blocks))
    assert [block.der for block in again] == [block.der for block in blocks]


def check_pair(data: bytes) -> bool:
    """Check a certificate and a key that follow each other in `data`."""
    certificate, *key = [element.encode() for element in der.split(data)] or [data]
    pem = (
        PemBlock(kind="CERTIFICATE", der=certificate).encode()
        + PemBlock(kind="PRIVATE KEY", der=b"".join(key)).encode()
    )
    check_key_pair(certificate_pem=pem, key_pem=pem)
    return True


def build_statement(status: ocsp.OCSPCertStatus) -> bytes:
    """Return the signed part of an OCSP response."""
    is_revoked = status is ocsp.OCSPCertStatus.REVOKED
    revoked_at, reason = (NOW, x509.ReasonFlags.key_compromise) if is_revoked else (None, None)
    builder = ocsp.OCSPResponseBuilder().responder_id(ocsp.OCSPResponderEncoding.HASH, ROOT)
    builder = builder.add_response(LEAF, ROOT, hashes.SHA1(), status, NOW, NOW + timedelta(days=1), revoked_at, reason)
    # The first time is the present one, which would make the seed differ between runs.
    return re.sub(rb"\d{14}Z", b"20270101000000Z", builder.sign(ED25519_KEY, None).tbs_response_bytes, count=1)


def build_response(statement: bytes, *, is_signed: bool = True) -> bytes:
    """Wrap a statement. Unless it is signed by the CA, the verifier goes on to the enclosed certificates."""

    def wrap(*tags: int, content: bytes) -> bytes:
        for tag in reversed(tags):
            content = der.Element(tag, content).encode()
        return content

    signature = wrap(0x03, content=b"\0" + (ED25519_KEY.sign(statement) if is_signed else bytes(64)))
    ed25519, basic_response = bytes.fromhex("300506032b6570"), bytes.fromhex("06092b0601050507300101")
    signed = wrap(
        0x04, der.SEQUENCE, content=statement + ed25519 + signature + wrap(0xA0, der.SEQUENCE, content=LEAF_DER)
    )
    return wrap(der.SEQUENCE, content=b"\x0a\x01\x00" + wrap(0xA0, der.SEQUENCE, content=basic_response + signed))


def build_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    binary = partial(Parser, mutate=der.mutate_der, weight=2)
    rsa = rsa_key()
    certificates = [LEAF_DER, LEAF_DER, ROOT_DER, certify("CN=rsa", rsa).public_bytes(Encoding.DER)]
    yield binary(
        name="certificate", seeds=certificates, parse=parse_certificate, errors=(CertificateError,), use=use_certificate
    )
    yield binary(
        name="ocsp_certificate", seeds=certificates, parse=parse_chain_link, errors=(OcspError,), use=ChainLink.request
    )
    pairs = [
        certify("CN=a", key).public_bytes(Encoding.DER) + key_bytes(key, Encoding.DER, form)
        for key in (EC_KEY, rsa, ED25519_KEY)
        for form in (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL)[: 1 if key is ED25519_KEY else 2]
    ]
    yield binary(name="key_pair", seeds=pairs, parse=check_pair, errors=(KeyPairError,), weight=1)
    pem = ROOT.public_bytes(Encoding.PEM) + key_bytes(EC_KEY, Encoding.PEM)
    encrypted = pem.replace(b"KEY-----\n", b"KEY-----\nProc-Type: 4,ENCRYPTED\n", 1)
    pems = [pem, encrypted, pem.decode().encode("utf-16")]
    yield Parser(name="pem", seeds=pems, parse=parse_pem, errors=(PemError,), use=check_pem_blocks)
    yield Parser(
        name="distinguished_name",
        seeds=[SUBJECT.encode(), rb"CN=#0c0161, O = a\20\c3\a9 +2.5.4.6=US"],
        parse=lambda data: parse_name(as_text(data)),
        errors=(NameSyntaxError,),
    )
    yield from _ocsp_parsers()


def _ocsp_parsers() -> Iterator[Parser[Any]]:
    link, options = ChainLink(LEAF_DER, issuer=ROOT_DER), OcspCacheOptions()
    verify = partial(link.verify, now_ns=NOW_NS)

    def store(response: Response) -> bytes:
        cache = ResponseCache(options, {}, is_saved=True)
        cache.put(link.info, response, now_ns=NOW_NS)
        assert cache.get(link.info.fingerprint) == response.der
        return msgspec.json.encode(cache.entries())

    statements = [build_statement(status) for status in ocsp.OCSPCertStatus]
    responses = [build_response(statements[0]), build_response(statements[1], is_signed=False)]
    response = partial(Parser, errors=(OcspError,), use=store, mutate=der.mutate_der, gate_cases=300, weight=2)
    yield response(name="ocsp_response", seeds=responses, parse=verify)
    yield response(name="ocsp_statement", seeds=statements, parse=lambda data: verify(build_response(data)))

    def load_cache(data: bytes) -> dict[str, CacheEntry]:
        Path(FILE_NAME).write_bytes(data)
        return load_entries(os.curdir)

    def read_cache(entries: dict[str, CacheEntry]) -> None:
        cache = ResponseCache(options, entries, is_saved=True)
        msgspec.json.encode([cache.statistics(), entries, *map(cache.get, entries)])

    yield Parser(
        name="ocsp_cache_file",
        seeds=[store(verify(responses[0]))],
        parse=load_cache,
        errors=(InvalidJsonError,),
        use=read_cache,
        gate_cases=200,
    )
