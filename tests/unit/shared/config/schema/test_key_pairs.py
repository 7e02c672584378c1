"""Matching certificates with private keys in all supported formats."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import PrivateFormat
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.config.schema.key_pairs import KeyPairError, check_key_pair, contains_certificate
from tests.kit.config_tables import key_pem, tls_files

FILES = tls_files()


@pytest.mark.parametrize("kind", ["ec", "rsa", "ed"])
def test_matching_pair_is_accepted(kind: str) -> None:
    check_key_pair(certificate_pem=FILES[f"{kind}.crt"], key_pem=FILES[f"{kind}.key"])


@pytest.mark.parametrize("kind", ["ec", "rsa"])
def test_traditional_key_format_is_accepted(kind: str) -> None:
    key = serialization.load_pem_private_key(FILES[f"{kind}.key"], None)
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    check_key_pair(certificate_pem=FILES[f"{kind}.crt"], key_pem=key_pem(key, PrivateFormat.TraditionalOpenSSL))


def test_key_must_match_first_certificate() -> None:
    check_key_pair(certificate_pem=FILES["ec.crt"] + FILES["rsa.crt"], key_pem=FILES["ec.key"])
    with pytest.raises(KeyPairError, match="private key type does not match"):
        check_key_pair(certificate_pem=FILES["rsa.crt"] + FILES["ec.crt"], key_pem=FILES["ec.key"])


def test_text_around_pem_blocks_is_ignored() -> None:
    parameters = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
    certificate = b"subject=CN\n" + FILES["ec.crt"].replace(b"\n", b"\r\n") + b"\ntrailer"
    check_key_pair(certificate_pem=certificate, key_pem=parameters + FILES["ec.key"])


@pytest.mark.parametrize("form", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL], ids=["pkcs8", "traditional"])
def test_encrypted_key_is_named_as_the_cause(form: PrivateFormat) -> None:
    key = serialization.load_pem_private_key(FILES["ec.key"], None)
    encrypted = key.private_bytes(serialization.Encoding.PEM, form, serialization.BestAvailableEncryption(b"x"))
    with pytest.raises(KeyPairError, match="tls: the private key is encrypted"):
        check_key_pair(certificate_pem=FILES["ec.crt"], key_pem=encrypted)


def test_bundle_needs_one_valid_certificate() -> None:
    assert contains_certificate(FILES["badb64.pem"] + FILES["ec.crt"])
    assert not contains_certificate(FILES["badb64.pem"])
    assert not contains_certificate(FILES["ec.key"])
    assert not contains_certificate(b"")


@given(st.binary(max_size=200), st.sampled_from(["CERTIFICATE", "PRIVATE KEY", "X"]))
def test_corrupt_files_raise_key_pair_error(noise: bytes, kind: str) -> None:
    import base64

    pem = f"-----BEGIN {kind}-----\n".encode() + base64.b64encode(noise) + f"\n-----END {kind}-----\n".encode() + noise
    with pytest.raises(KeyPairError):
        check_key_pair(certificate_pem=pem, key_pem=FILES["ec.key"])
    if kind != "PRIVATE KEY":  # The TLS library judges the content of a key.
        with pytest.raises(KeyPairError):
            check_key_pair(certificate_pem=FILES["ec.crt"], key_pem=pem)


@given(st.data())
def test_bit_flips_raise_only_key_pair_error(data: st.DataObject) -> None:
    import base64

    name = data.draw(st.sampled_from(["ec.crt", "rsa.crt", "ed.crt", "ec.key", "rsa.key", "ed.key"]))
    head, *body, tail = FILES[name].decode().strip().split("\n")
    der = bytearray(base64.b64decode("".join(body)))
    der[data.draw(st.integers(0, len(der) - 1))] ^= data.draw(st.integers(1, 255))
    pem = f"{head}\n{base64.b64encode(der).decode()}\n{tail}\n".encode()
    pair = name.partition(".")[0]
    try:
        if name.endswith("crt"):
            check_key_pair(certificate_pem=pem, key_pem=FILES[f"{pair}.key"])
        else:
            check_key_pair(certificate_pem=FILES[f"{pair}.crt"], key_pem=pem)
    except KeyPairError:
        pass
