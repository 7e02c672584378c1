"""Which certificates a server accepts from a client, and from a server that it dials."""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.kit.eventually import eventually
from tests.kit.pki import CA, LOOPBACK, Issued, as_version_1, issue, signed_with_sha1
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.tls_links import is_admitted

VERSIONS = [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]
UNKNOWN = "certificate signed by unknown authority"
EXPIRED = "certificate has expired or is not yet valid"
USAGE = "incompatible key usage"
NOT_CA = "an issuer is not a CA"
CONSTRAINT = "not authorized to sign for this name"
WRONG_HOST = "certificate is not valid for"


@dataclass(frozen=True, slots=True)
class Case:
    """A peer. `reason` is part of natsfleet's log line if it is rejected, which `as_server` overrides for a server.

    `trusted` is the entry for `ca_file`, by default the peer's root. `is_weak` marks what only nats-server accepts.
    """

    name: str
    peer: Issued
    reason: str = ""
    as_server: str | None = None
    trusted: Issued | None = None
    is_weak: bool = False
    host: str = "localhost"

    def rejection(self, kind: ServerKind, *, is_server: bool) -> str:
        if self.is_weak and kind is ServerKind.NATS_SERVER:
            return ""
        return self.as_server if is_server and self.as_server is not None else self.reason


def key_usage(*names: str) -> x509.KeyUsage:
    bits = "digital_signature content_commitment key_encipherment data_encipherment key_agreement key_cert_sign"
    return x509.KeyUsage(**{bit: bit in names for bit in f"{bits} crl_sign encipher_only decipher_only".split()})


def algorithm_cases(root: Issued) -> Iterator[Case]:
    keys = {
        "P-256": partial(ec.generate_private_key, ec.SECP256R1()),
        "P-384": partial(ec.generate_private_key, ec.SECP384R1()),
        "P-521": partial(ec.generate_private_key, ec.SECP521R1()),
        "Ed25519": ed25519.Ed25519PrivateKey.generate,
        "RSA": partial(rsa.generate_private_key, 65537, 2048),
    }
    for name, generate in keys.items():
        yield Case(f"{name} key", issue("peer", LOOPBACK, issuer=root, key=generate()))
        issuer = issue(f"{name} root", CA, key=generate())
        for digest in (hashes.SHA256(), hashes.SHA384(), hashes.SHA512()):
            yield Case(f"{name} issuer, {digest.name}", issue("peer", LOOPBACK, issuer=issuer, digest=digest))
        if name == "RSA":
            yield Case("RSA-PSS signature", issue("peer", LOOPBACK, issuer=issuer, pss=True))
    weak, reason = rsa.generate_private_key(65537, 1024), "an RSA key of 1024 bits is too weak"
    yield Case("weak key", issue("peer", LOOPBACK, issuer=root, key=weak), reason, is_weak=True)
    yield Case("weak issuer", issue("peer", LOOPBACK, issuer=issue("weak root", CA, key=weak)), reason, is_weak=True)
    yield Case("SHA-1", signed_with_sha1(issue("peer", LOOPBACK, issuer=root)), "signed with SHA-1, which is too weak")
    yield Case("SHA-1 root", issue("peer", LOOPBACK, issuer=signed_with_sha1(issue("SHA-1 root", CA))))


def shape_cases(root: Issued) -> Iterator[Case]:
    yield Case("version 1", as_version_1(issue("localhost", issuer=root)), as_server=WRONG_HOST)
    yield Case("version 1 root", issue("peer", LOOPBACK, issuer=as_version_1(issue("old root"))))
    yield Case("its own CA", issue("own", CA, LOOPBACK))
    key = rsa.generate_private_key(65537, 2048)  # In TLS 1.2, OpenSSL serves no ECDSA certificate with this usage.
    yield Case("its own CA, for signing only", issue("signing", CA, LOOPBACK, key_usage("key_cert_sign"), key=key))
    yield Case("self-signed", issue("alone", LOOPBACK, key_usage("digital_signature")))
    yield Case("CA flag in a leaf", issue("peer", CA, LOOPBACK, issuer=root))
    yield Case("same subject as its issuer", issue("root", LOOPBACK, issuer=root))
    for age in ("old", "new"):
        yield Case(f"{age} root of one name", issue("peer", LOOPBACK, issuer=issue("rotated", CA)))
    middle = issue("middle", CA, issuer=root)
    yield Case("intermediate", issue("peer", LOOPBACK, issuer=middle))
    middle = issue("trusted middle", CA, issuer=issue("absent root", CA))
    yield Case("intermediate as root", issue("peer", LOOPBACK, issuer=middle), trusted=middle)
    pinned = issue("pinned", LOOPBACK, issuer=issue("absent root", CA))
    yield Case("leaf as root", pinned, trusted=pinned)


def trust_cases(root: Issued) -> Iterator[Case]:
    yield Case("expired", issue("peer", LOOPBACK, issuer=root, days=(-2, -1)), EXPIRED)
    yield Case("not yet valid", issue("peer", LOOPBACK, issuer=root, days=(1, 2)), EXPIRED)
    yield Case("expired self-signed", issue("stale", CA, LOOPBACK, days=(-2, -1)), EXPIRED)
    yield Case("expired namesake", issue("root", LOOPBACK, issuer=root, days=(-2, -1)), EXPIRED)
    stale = issue("stale root", CA, days=(-2, -1))
    yield Case("expired root", issue("peer", LOOPBACK, issuer=stale), EXPIRED)
    yield Case("expired root of a namesake", issue("stale root", LOOPBACK, issuer=stale), EXPIRED)
    yield Case("other issuer", issue("peer", LOOPBACK, issuer=issue("other", CA)), UNKNOWN, trusted=root)
    yield Case("other key of the issuer", issue("peer", LOOPBACK, issuer=issue("root", CA)), UNKNOWN, trusted=root)
    yield Case("self-signed under the root's name", issue("root", CA, LOOPBACK), UNKNOWN, trusted=root)
    last = issue("last", x509.BasicConstraints(True, 0), issuer=root)
    yield Case("longest path", issue("peer", LOOPBACK, issuer=last))
    issuers = {
        "expired intermediate": (issue("middle", CA, issuer=root, days=(-2, -1)), EXPIRED),
        "leaf as issuer": (issue("middle", x509.BasicConstraints(False, None), issuer=root), NOT_CA),
        "issuer without constraints": (issue("middle", LOOPBACK, issuer=root), NOT_CA),
        "version 1 issuer": (as_version_1(issue("middle", issuer=root)), NOT_CA),
        "issuer that may not sign": (issue("middle", CA, key_usage("digital_signature"), issuer=root), UNKNOWN),
        "root that is no CA": (issue("plain root", LOOPBACK), NOT_CA),
        "path too long": (issue("middle", CA, issuer=issue("short", x509.BasicConstraints(True, 0))), "path length"),
        "path too long for an intermediate": (issue("lower", CA, issuer=last), "path length"),
        "SHA-1 intermediate": (signed_with_sha1(issue("middle", CA, issuer=root)), "SHA-1"),
    }
    for name, (issuer, reason) in issuers.items():
        yield Case(name, issue("peer", LOOPBACK, issuer=issuer), reason)
    lone = issue("peer", LOOPBACK, issuer=issue("middle", CA, issuer=root))
    yield Case("missing intermediate", replace(lone, issuer=root), UNKNOWN)
    unknown = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.32473.1"), b"\x05\x00")
    yield Case("unknown critical extension", issue("peer", LOOPBACK, unknown, issuer=root), "critical extension")


def usage_cases(root: Issued) -> Iterator[Case]:
    for name, usage, as_client, as_server in (
        ("any", ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE, "", ""),
        ("client", ExtendedKeyUsageOID.CLIENT_AUTH, "", USAGE),
        ("server", ExtendedKeyUsageOID.SERVER_AUTH, USAGE, ""),
        ("email", ExtendedKeyUsageOID.EMAIL_PROTECTION, USAGE, USAGE),
    ):
        extension = x509.ExtendedKeyUsage([usage])
        yield Case(f"{name} usage", issue("peer", LOOPBACK, extension, issuer=root), as_client, as_server)
        middle = issue("middle", CA, extension, issuer=root)
        yield Case(f"issuer for {name} usage", issue("peer", LOOPBACK, issuer=middle), as_client, as_server)


def name_cases(root: Issued) -> Iterator[Case]:
    elsewhere = x509.SubjectAlternativeName([x509.DNSName("elsewhere")])
    yield Case("other host", issue("localhost", elsewhere, issuer=root), as_server=WRONG_HOST)
    yield Case("address", issue("peer", LOOPBACK, issuer=root), host="127.0.0.1")
    yield Case("no address", issue("127.0.0.1", elsewhere, issuer=root), as_server=WRONG_HOST, host="127.0.0.1")
    local = [x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_network("127.0.0.0/8"))]
    for name, permitted, excluded, reason in (
        ("permitted names", local, None, ""),
        ("name not permitted", [x509.DNSName("example")], None, CONSTRAINT),
        ("address not permitted", [x509.IPAddress(ipaddress.ip_network("192.0.2.0/24"))], None, CONSTRAINT),
        ("excluded name", None, local[:1], CONSTRAINT),
    ):
        constraints = x509.NameConstraints(permitted, excluded)
        middle = issue("middle", CA, constraints, issuer=root)
        yield Case(name, issue("peer.invalid", LOOPBACK, issuer=middle), reason)
        yield Case(f"{name} by the root", issue("peer.invalid", LOOPBACK, issuer=issue(name, CA, constraints)), reason)


@cache
def all_cases() -> list[Case]:
    root = issue("root", CA)
    return [
        case for make in (algorithm_cases, shape_cases, trust_cases, usage_cases, name_cases) for case in make(root)
    ]


def write_roots(directory: Path) -> Path:
    path = directory / "roots.pem"
    path.write_bytes(b"".join(dict.fromkeys((case.trusted or case.peer.root).pem for case in all_cases())))
    return path


@pytest.mark.parametrize("version", VERSIONS, ids=["1.2", "1.3"])
async def test_client_certificates(server_kind: ServerKind, version: ssl.TLSVersion, tmp_path: Path) -> None:
    own = issue("server", LOOPBACK).write(tmp_path)
    files = f'cert_file: "{own}", key_file: "{own}", ca_file: "{write_roots(tmp_path)}"'
    async with running_server(server_kind, config=f"tls {{ {files}, verify: true, timeout: 10 }}") as server:
        for case in all_cases():
            context = case.peer.context(tmp_path)
            context.maximum_version = version
            reason, start = case.rejection(server_kind, is_server=False), len(server.log_text())
            assert await is_admitted(server, context) == (not reason), f"{case.name}: {server.log_text()[start:]}"
            if reason and server_kind is ServerKind.NATSFLEET:
                await eventually(partial(has_logged, server, start, "TLS handshake error"), what=case.name)
                assert reason in server.log_text()[start:], case.name


def has_logged(server: Server, start: int, text: str) -> bool:
    return text in server.log_text()[start:]


@pytest.mark.parametrize("version", VERSIONS, ids=["1.2", "1.3"])
async def test_server_certificates(server_kind: ServerKind, version: ssl.TLSVersion, tmp_path: Path) -> None:
    accepted: dict[str, bool] = {}

    async def serve(case: Case, listener: trio.SocketListener) -> None:
        context = case.peer.context(tmp_path, ssl.PROTOCOL_TLS_SERVER)
        context.maximum_version = version
        async with listener, await listener.accept() as stream:
            try:
                await trio.SSLStream(stream, context, server_side=True).do_handshake()
            except trio.BrokenResourceError:
                accepted[case.name] = False
            else:
                accepted[case.name] = True

    tls = f'tls {{ ca_file: "{write_roots(tmp_path)}", handshake_first: true, timeout: 30 }}'
    addresses: dict[str, str] = {}
    async with trio.open_nursery() as nursery:
        for case in all_cases():
            (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
            addresses[case.name] = f"{case.host}:{listener.socket.getsockname()[1]}"
            nursery.start_soon(serve, case, listener)
        remotes = "\n".join(f'{{ url: "tls://{address}", {tls} }}' for address in addresses.values())
        async with running_server(server_kind, config=f"leafnodes {{ reconnect: 60, remotes: [{remotes}] }}") as server:
            await eventually(lambda: len(accepted) == len(addresses), within_s=60)
            reasons = {case.name: case.rejection(server_kind, is_server=True) for case in all_cases()}
            assert not [name for name, reason in reasons.items() if accepted[name] == bool(reason)]

            def is_explained(name: str) -> bool:
                lines = server.log_text().splitlines()
                return any(addresses[name] in line and reasons[name] in line for line in lines)

            for name in reasons:
                if reasons[name] and server_kind is ServerKind.NATSFLEET:
                    await eventually(partial(is_explained, name), what=f"the reason for {name}")
