"""Which certificate and key files a server can use, on the client, WebSocket and HTTPS ports."""

from __future__ import annotations

import codecs
import ssl
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat

from natsfleet.shared.config.pem import PemBlock
from tests.kit.monitoring import get
from tests.kit.pki import CA, LOOPBACK, Issued, PrivateKey, as_version_1, issue, signed_with_sha1
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, expect_start_failure, running_server
from tests.kit.websocket_client import websocket_client

KEYS: dict[str, tuple[Callable[[], PrivateKey], PrivateFormat]] = {
    "P-521 in PKCS 8": (lambda: ec.generate_private_key(ec.SECP521R1()), PrivateFormat.PKCS8),
    "P-384 in SEC 1": (lambda: ec.generate_private_key(ec.SECP384R1()), PrivateFormat.TraditionalOpenSSL),
    "RSA in PKCS 1": (lambda: rsa.generate_private_key(65537, 2048), PrivateFormat.TraditionalOpenSSL),
    "Ed25519": (ed25519.Ed25519PrivateKey.generate, PrivateFormat.PKCS8),
}
SAVED_AS: dict[str, Callable[[bytes], bytes]] = {
    "Notepad": lambda pem: codecs.BOM_UTF8 + pem.replace(b"\n", b"\r\n").rstrip(),
    "PowerShell": lambda pem: pem.decode().replace("\n", "\r\n").encode("utf-16"),
    "pasted": lambda pem: b"subject=Z\xfcrich\n\n  " + pem.replace(b"\n", b" \t\n  ") + b"the end",
}


def write_files(directory: Path, *, chain: bytes, key: bytes, roots: bytes, more: str = "") -> str:
    """Return a configuration that uses the files on all three ports."""
    for name, content in (("cert_file", chain), ("key_file", key), ("ca_file", roots)):
        (directory / name).write_bytes(content)
    files = ", ".join(f'{name}: "{directory / name}"' for name in ("cert_file", "key_file", "ca_file"))
    tls = f"tls {{ {files}, verify: true, timeout: 10\n{more} }}"
    return f'{tls}\nhttps: "127.0.0.1:-1"\nwebsocket {{ listen: "127.0.0.1:-1"\n{tls} }}'


async def assert_all_ports_serve(server: Server, client: Issued, directory: Path) -> None:
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context = client.context(directory)
        context.maximum_version = version
        async with raw_client(server, tls=context) as raw, websocket_client(server, tls=context) as websocket:
            await raw.connect()
            await websocket.connect()
        assert "tls_cert_not_after" in (await get(server, "/varz", tls=context)).json()


@pytest.mark.parametrize("name", KEYS)
async def test_key_types_and_encodings(server_kind: ServerKind, name: str, tmp_path: Path) -> None:
    generate, form = KEYS[name]
    own = issue("own", CA, LOOPBACK, key=generate())
    config = write_files(tmp_path, chain=own.pem, key=own.key_pem(form), roots=own.pem)
    async with running_server(server_kind, config=config) as server:
        await assert_all_ports_serve(server, own, tmp_path)


@pytest.mark.parametrize("sign", [as_version_1, signed_with_sha1])
async def test_old_certificates_are_served(
    server_kind: ServerKind, sign: Callable[[Issued], Issued], tmp_path: Path
) -> None:
    root = issue("root", CA)
    own = sign(issue("own", issuer=root))
    config = write_files(tmp_path, chain=own.pem, key=own.key_pem(), roots=root.pem)
    async with running_server(server_kind, config=config) as server:
        await assert_all_ports_serve(server, root, tmp_path)


@pytest.mark.parametrize("name", SAVED_AS)
async def test_files_as_people_save_them(name: str, tmp_path: Path) -> None:
    save, root = SAVED_AS[name], issue("root", CA)
    own = issue("own", LOOPBACK, issuer=issue("middle", CA, issuer=root))
    roots = save(issue("other", CA).pem + root.pem)
    config = write_files(tmp_path, chain=save(own.chain_pem), key=save(own.key_pem()), roots=roots)
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        await assert_all_ports_serve(server, own, tmp_path)
        verifying = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        verifying.load_verify_locations(cadata=root.pem.decode())
        verifying.load_cert_chain(own.write(tmp_path))
        async with raw_client(server, tls=verifying) as client:
            await client.connect()


def unusable_files(reason: str, directory: Path) -> str:
    own = issue("own", CA, LOOPBACK, key=rsa.generate_private_key(65537, 1024) if "weak" in reason else None)
    chain, key, more = own.pem, own.key_pem(), ""
    if "encrypted" in reason:
        key = own.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret"))
    elif "UTF-16" in reason:
        chain = chain.decode().encode("utf-16-le")
    elif "DER" in reason:
        chain = own.certificate.public_bytes(Encoding.DER)
    elif "CBC" in reason:
        more = "cipher_suites: [TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA]"
    return write_files(directory, chain=chain, key=key, roots=own.pem, more=more)


@pytest.mark.parametrize(
    "reason",
    [
        "an RSA key of 1024 bits is too weak",
        "the private key is encrypted",
        "the file looks like UTF-16",
        "the file is binary (DER",
        "CBC_SHA is not supported",
    ],
)
def test_check_and_start_name_the_same_cause(reason: str, tmp_path: Path) -> None:
    config = unusable_files(reason, tmp_path)
    code, output = expect_start_failure(ServerKind.NATSFLEET, config=config)
    assert code != 0 and reason in output
    (tmp_path / "server.conf").write_text(config)
    command = [*ServerKind.NATSFLEET.command(), "-t", "-c", str(tmp_path / "server.conf")]
    check = subprocess.run(command, capture_output=True, text=True, check=False)
    assert check.returncode != 0 and reason in check.stderr


async def test_tls_library_judges_the_keys_that_cryptography_cannot_read(tmp_path: Path) -> None:
    def encode_version_2(key: ed25519.Ed25519PrivateKey) -> bytes:
        """Return PKCS 8 with the public key, as rcgen writes it."""
        private = bytes.fromhex("3051020101300506032b657004220420") + key.private_bytes_raw()
        return private + bytes.fromhex("812100") + key.public_key().public_bytes_raw()

    def configure(der: bytes) -> str:
        (tmp_path / "key").write_bytes(PemBlock(kind="PRIVATE KEY", der=der).encode())
        (tmp_path / "chain").write_bytes(own.pem)
        return f'tls {{ cert_file: "{tmp_path}/chain", key_file: "{tmp_path}/key" }}'

    key = ed25519.Ed25519PrivateKey.generate()
    own = issue("own", CA, LOOPBACK, key=key)
    async with (
        running_server(ServerKind.NATSFLEET, config=configure(encode_version_2(key))) as server,
        raw_client(server, tls=own.context(tmp_path)) as client,
    ):
        await client.connect()
    for der in (encode_version_2(ed25519.Ed25519PrivateKey.generate()), b"damaged"):
        code, output = expect_start_failure(ServerKind.NATSFLEET, config=configure(der))
        assert code != 0 and "private key" in output
