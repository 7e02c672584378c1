"""Schema of the `tls` block.

Certificate, key and CA files are checked here because `-t` must report bad files. `TlsOptions` stores only their paths;
listeners read them again, so a reload picks up renewed certificates.
"""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.errors import OptionError, describe_os_error
from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.tls import TlsCertificate, TlsFile, TlsOptions
from natsfleet.shared.config.pem import PemError
from natsfleet.shared.config.schema.rules import (
    Entry,
    as_list,
    as_map,
    as_string,
    derive_table,
    format_value,
    go_type,
    last_position,
    read_block,
    seconds_or_duration,
    table,
)
from natsfleet.shared.config.schema.unsupported import reject_unsupported
from natsfleet.shared.config.syntax.includes import ReadFile
from natsfleet.shared.config.units import MILLISECOND, DurationError, parse_duration_ns
from natsfleet.shared.wire.quote import quote

_FALLBACK_DELAY_NS: Final = 50 * MILLISECOND
_MIN_VERSIONS: Final = ("1.2", "1.3")
_OLD_VERSIONS: Final = ("1.0", "1.1")
_FINGERPRINT = re.compile(r"[0-9a-fA-F]{64}")

CIPHER_SUITES: Final = frozenset(
    (
        "TLS_AES_128_GCM_SHA256",
        "TLS_AES_256_GCM_SHA384",
        "TLS_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
    )
)
INSECURE_CIPHER_SUITES: Final = frozenset(
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
        "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
        "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
        "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
        "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
        "TLS_RSA_WITH_AES_128_CBC_SHA",
        "TLS_RSA_WITH_AES_128_CBC_SHA256",
        "TLS_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_RSA_WITH_AES_256_CBC_SHA",
        "TLS_RSA_WITH_AES_256_GCM_SHA384",
        "TLS_RSA_WITH_RC4_128_SHA",
    )
)
CURVES: Final = frozenset(
    ("X25519", "CurveP256", "CurveP384", "CurveP521", "X25519MLKEM768", "SecP256r1MLKEM768", "SecP384r1MLKEM1024")
)


class TlsFileError(Exception):
    """A file referenced by a `tls` block is unreadable or invalid."""


def parse_tls(entry: Entry, *, between_servers: bool = False) -> TlsOptions:
    """Parse a `tls` block and check its files. Set `between_servers` for cluster and gateway blocks."""
    rules = _RULES | _SERVER_RULES if between_servers else _RULES
    fields = read_block(as_map(entry.value), rules, entry.context, unknown=_unknown)
    options = _build(entry, fields)
    try:
        return check_tls_files(options, read_file=entry.context.read_file)
    except TlsFileError as error:
        raise entry.error(str(error)) from None


def _build(entry: Entry, fields: Fields) -> TlsOptions:
    """Return the options, or raise OptionError if they conflict."""
    certificates = fields.pop("certificates", ())
    cert_file, key_file = fields.pop("cert_file", ""), fields.pop("key_file", "")
    insecure_allowed = fields.pop("allow_insecure_cipher_suites", False)
    options = apply_fields(TlsOptions(), fields)
    if isinstance(certificates, tuple) and certificates:
        if cert_file:
            raise entry.error("error parsing tls config, cannot combine 'cert_file' option with 'certs' option")
        options = apply_fields(options, {"certificates": certificates})
    elif cert_file or key_file:
        if not key_file:
            raise entry.error("missing 'key_file' in TLS configuration")
        if not cert_file:
            raise entry.error("missing 'cert_file' in TLS configuration")
        pair = TlsCertificate(cert_file=str(cert_file), key_file=str(key_file))
        options = apply_fields(options, {"certificates": (pair,)})
    insecure = [suite for suite in options.cipher_suites if suite in INSECURE_CIPHER_SUITES]
    if insecure and not insecure_allowed:
        raise entry.error(
            "insecure cipher suites configured without 'allow_insecure_cipher_suites' option set: "
            f"{', '.join(insecure)}"
        )
    return options


def check_tls_files(options: TlsOptions, *, read_file: ReadFile) -> TlsOptions:
    """Check the referenced files and return `options` with their contents. Raise TlsFileError on failure."""
    # Lazy import: it loads cryptography, which only a `tls` block needs.
    from natsfleet.shared.config.schema.key_pairs import KeyPairError, check_key_pair, contains_certificate

    files: list[TlsFile] = []
    count = len(options.certificates)
    for number, pair in enumerate(options.certificates, start=1):
        try:
            certificate, key = _read(pair.cert_file, read_file), _read(pair.key_file, read_file)
            check_key_pair(certificate_pem=certificate, key_pem=key)
        except (TlsFileError, KeyPairError) as error:
            which = f" {number}/{count}" if options.certificates_listed else ""
            raise TlsFileError(f"error parsing X509 certificate/key pair{which}: {error}") from None
        files += (TlsFile(pair.cert_file, certificate), TlsFile(pair.key_file, key))
    if options.ca_file:
        bundle = _read(options.ca_file, read_file)
        try:
            if not contains_certificate(bundle):
                raise TlsFileError("failed to parse root ca certificate")
        except PemError as error:
            raise TlsFileError(f"failed to parse root ca certificate: {error}") from None
        files.append(TlsFile(options.ca_file, bundle))
    return replace(options, files=tuple(files))


def _read(path: str, read_file: ReadFile) -> bytes:
    try:
        return read_file(path)
    except OSError as error:
        raise TlsFileError(describe_os_error(error, path)) from None


# Converters.


def _unknown(entry: Entry) -> None:
    reject_unsupported("tls", entry)
    if not entry.value.referenced:
        raise entry.error(f"error parsing tls config, unknown field {quote(entry.key)}")


def parse_file(entry: Entry) -> str:
    if isinstance(entry.value.data, str):
        return entry.value.data
    raise entry.error(f"error parsing tls config, expected '{entry.key.lower()}' to be filename")


def parse_boolean(entry: Entry) -> bool:
    if isinstance(entry.value.data, bool):
        return entry.value.data
    raise entry.error(f"error parsing tls config, expected '{entry.key.lower()}' to be a boolean")


def _verify(entry: Entry) -> dict[str, object]:
    if isinstance(entry.value.data, str) and entry.value.data.lower() == "optional":
        return {"verify_if_given": True}
    return {"verify": parse_boolean(entry)}


def _verify_and_map(entry: Entry) -> dict[str, object]:
    mapped = parse_boolean(entry)
    return {"verify_and_map": mapped, "verify": True} if mapped else {"verify_and_map": False}


def _known_urls(entry: Entry) -> dict[str, object]:
    raise entry.error("verify_cert_and_check_known_urls not supported in this context")


def parse_timeout(entry: Entry) -> int:
    return seconds_or_duration(entry, block_name="tls")


def parse_cipher_suites(entry: Entry) -> tuple[str, ...]:
    return _names(entry, known=CIPHER_SUITES | INSECURE_CIPHER_SUITES, error_prefix="unrecognized cipher")


def parse_curves(entry: Entry) -> tuple[str, ...]:
    return _names(entry, known=CURVES, error_prefix="unrecognized curve preference")


def _names(entry: Entry, *, known: frozenset[str], error_prefix: str) -> tuple[str, ...]:
    elements = as_list(entry.value)
    if not elements:
        raise entry.error(f"error parsing tls config, '{entry.key.lower()}' cannot be empty")
    for element in elements:
        if as_string(element) not in known:
            raise OptionError(f"{error_prefix} {element.data}", at=element.at)
    return tuple(as_string(element) for element in elements)


def parse_min_version(entry: Entry) -> str:
    data = entry.value.data
    if not isinstance(data, str):
        raise entry.error(f"error parsing tls config: 'min_version' wrong type: {format_value(data)}")
    if data in _OLD_VERSIONS:
        raise entry.error(f"error parsing tls config: unsupported TLS version: TLS {data}")
    if data not in _MIN_VERSIONS:
        raise entry.error(f"error parsing tls config: unknown version: {data}")
    return data


def parse_rate_limit(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, int) and not isinstance(data, bool):
        return data
    raise entry.error("error parsing tls config, 'connection_rate_limit' wrong type")


def parse_pinned_certs(entry: Entry) -> tuple[str, ...]:
    meaning = "hex-encoded sha256 of DER encoded SubjectPublicKeyInfo"
    if not isinstance(entry.value.data, list):
        raise entry.error(f"error parsing tls config, expected 'pinned_certs' to be a list of {meaning}")
    pins: list[str] = []
    for element in entry.value.data:
        pin = as_string(element).lower()
        if not _FINGERPRINT.fullmatch(pin):
            raise OptionError(
                f"error parsing tls config, 'pinned_certs' key {pin} does not look like {meaning}", at=element.at
            )
        pins.append(pin)
    return tuple(pins)


def parse_handshake_first(entry: Entry) -> int | None:
    """Return the delay before falling back to INFO: None sends INFO first, and 0 never falls back."""
    data = entry.value.data
    if isinstance(data, bool):
        return 0 if data else None
    if not isinstance(data, str):
        raise entry.error(f'field "{entry.key.lower()}" should be a boolean or a string, got {go_type(data)}')
    match data.strip().lower():
        case "true" | "on":
            return 0
        case "false" | "off":
            return None
        case "auto" | "auto_fallback":
            return _FALLBACK_DELAY_NS
    try:
        # In nats-server, a zero or negative delay disables the fallback.
        return max(0, parse_duration_ns(data))
    except DurationError:
        raise entry.error(f'field "{entry.key.lower()}"\'s value {quote(data)} is invalid') from None


def _certificates(entry: Entry) -> dict[str, object]:
    if not isinstance(entry.value.data, list):
        raise entry.error(f"error parsing certificates config: unsupported type {go_type(entry.value.data)}")
    pairs: list[TlsCertificate] = []
    for element in entry.value.data:
        if not isinstance(element.data, dict):
            raise OptionError(
                f"error parsing certificates config: unsupported type {go_type(element.data)}", at=element.at
            )
        files: dict[str, str] = {}
        for key, value in element.data.items():
            if not isinstance(value.data, str):
                raise OptionError(
                    f"error parsing certificates config: unsupported type {go_type(value.data)}", at=value.at
                )
            if key not in ("cert_file", "key_file"):
                raise OptionError(f"error parsing tls certs config, unknown field {quote(key)}", at=value.at)
            files[key] = value.data
        if len(files) != 2:
            raise OptionError(
                "error parsing certificates config: both 'cert_file' and 'cert_key' options are required",
                at=last_position(element.data, element.at),
            )
        pairs.append(TlsCertificate(cert_file=files["cert_file"], key_file=files["key_file"]))
    return {"certificates": tuple(pairs), "certificates_listed": True}


_RULES: Final = derive_table(TlsOptions) | table(
    ("cert_file", "cert_file", parse_file),
    ("key_file", "key_file", parse_file),
    ("certs certificates", "*", _certificates),
    ("verify", "*", _verify),
    ("verify_and_map", "*", _verify_and_map),
    ("verify_cert_and_check_known_urls", "*", _known_urls),
    ("allow_insecure_cipher_suites", "allow_insecure_cipher_suites", parse_boolean),
)
_SERVER_RULES: Final = table(("verify_cert_and_check_known_urls", "check_known_urls", parse_boolean))
