"""Load the test tables in `spec/config` and generate the files they refer to."""

from __future__ import annotations

import datetime
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import NameOID

SPEC_DIR = Path(__file__).resolve().parents[2] / "spec" / "config"
RELOAD_TABLE = "reload"
TABLES = tuple(sorted(path.stem for path in SPEC_DIR.glob("*.txt") if path.stem != RELOAD_TABLE))
FILE = "node.conf"

_ESCAPES = {"⏎": "\n", "␍": "\r", "␉": "\t", "␀": "\0"}
_PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A test case whose `outcome` is `valid` or an error report.

    `same_message` and `same_position` compare it with nats-server's.
    """

    source_line: str
    text: str
    outcome: str
    same_message: bool
    same_position: bool

    @property
    def valid(self) -> bool:
        return self.outcome == "valid"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReloadRow:
    """A reload test case: the old and new configuration, and the expected log lines or rejection reason."""

    source_line: str
    old: str
    new: str
    lines: tuple[str, ...]
    rejection: str


def reload_rows() -> list[ReloadRow]:
    """Return the rows of the reload table."""
    return [_parse_reload_row(line) for line in _read_lines(RELOAD_TABLE)]


def _parse_reload_row(line: str) -> ReloadRow:
    configurations, _, outcome = line.partition(" ==> ")
    old, new = (_decode("" if cell == "empty" else cell) for cell in configurations.split(" >> "))
    _, rejection, reason = outcome.rpartition("refused: ")
    lines = () if rejection or outcome == "nothing" else tuple(outcome.split("⏎"))
    return ReloadRow(
        source_line=line,
        old=old,
        new=new,
        lines=lines,
        rejection=reason.replace("FILE:", f"{FILE}:") if rejection else "",
    )


def rows(table: str) -> list[Row]:
    """Return the rows of a table, skipping comments."""
    return [_parse_row(line) for line in _read_lines(table)]


def _read_lines(table: str) -> list[str]:
    lines = (SPEC_DIR / f"{table}.txt").read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line.strip() and not line.startswith("# ")]


def _parse_row(line: str) -> Row:
    for arrow, same_message, same_position in ((" ==> ", True, True), (" =~> ", True, False), (" =!> ", False, False)):
        text, found, outcome = line.rpartition(arrow)
        if found:
            return Row(
                source_line=line,
                text=_decode(text),
                outcome=_decode(outcome).replace("FILE:", f"{FILE}:"),
                same_message=same_message,
                same_position=same_position,
            )
    raise ValueError(f"expected `text ==> outcome`, got {line!r}")


def _decode(cell: str) -> str:
    for symbol, char in _ESCAPES.items():
        cell = cell.replace(symbol, char)
    return cell


@cache
def tls_files() -> dict[str, bytes]:
    """Return the certificates, keys and invalid PEM files that `tls.txt` refers to, by name."""
    keys: dict[str, _PrivateKey] = {
        "ec": ec.generate_private_key(ec.SECP256R1()),
        "ec2": ec.generate_private_key(ec.SECP256R1()),
        "rsa": rsa.generate_private_key(public_exponent=65537, key_size=2048),
        "ed": ed25519.Ed25519PrivateKey.generate(),
    }
    files = {
        "junk.pem": b"hello\n",
        "empty.pem": b"",
        "badb64.pem": b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    }
    for name, key in keys.items():
        files[f"{name}.crt"] = _certificate(name, key)
        files[f"{name}.key"] = key_pem(key)
    return files


def key_pem(key: _PrivateKey, form: serialization.PrivateFormat = serialization.PrivateFormat.PKCS8) -> bytes:
    """Encode a private key as PEM."""
    return key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


def _certificate(name: str, key: _PrivateKey) -> bytes:
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM)
