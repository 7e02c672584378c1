"""Schema of trusted operators and the account resolver (memory, full, cache or URL)."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn
from urllib.parse import urlsplit

from natsfleet.shared.config.errors import OptionError, describe_os_error
from natsfleet.shared.config.jwt.account_claims import build_account_options
from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.operators import ResolverDirectory
from natsfleet.shared.config.schema.rules import (
    Entry,
    Table,
    as_map,
    boolean,
    duration,
    go_type,
    integer,
    read_block,
    string,
    table,
    warn_replaced,
)
from natsfleet.shared.config.syntax.values import Value
from natsfleet.shared.identity.errors import ClaimsError, ClaimsRuleError
from natsfleet.shared.identity.jwt_validation import (
    POST_QUANTUM_ALGORITHMS,
    Claims,
    extract_jwt,
    get_claim,
    get_strings,
    verify_jwt,
)
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.text_files import TextEncodingError, decode_trimmed_lines

DEFAULT_CACHE_LIMIT: Final = 1000
MEMORY: Final = "MEMORY"
FULL: Final = "FULL"
CACHE: Final = "CACHE"
_INLINE: Final = "eyJ"
URL: Final = "URL"
_URL: Final = re.compile(r"URL\((.*)\)", re.IGNORECASE)


def _directory(entry: Entry, default: ResolverDirectory, rules: Table) -> ResolverDirectory:
    block = {key: value for key, value in as_map(entry.value).items() if key.lower() != "type"}
    directory = apply_fields(default, read_block(block, rules, entry.context))
    if not directory.path:
        raise entry.error("dir has no value and needs to point to a directory")
    if directory.deletes_files and not directory.may_delete:
        raise entry.error("hard_delete has no effect without delete")
    if directory.timeout_ns <= 0:
        raise entry.error("timeout must be greater than zero")
    return directory


def _limit(entry: Entry) -> int:
    """Parse `limit`. Zero and negative values mean unlimited."""
    return max(integer(entry), 0)


def _reject_with(reason: str) -> Callable[[Entry], NoReturn]:
    def reject(entry: Entry) -> NoReturn:
        raise entry.error(reason)

    return reject


_SHARED: Final = (("dir", "path", string), ("limit", "limit", _limit), ("timeout", "timeout_ns", duration))
_FULL: Final = table(
    *_SHARED,
    ("allow_delete", "may_delete", boolean),
    ("hard_delete", "deletes_files", boolean),
    ("interval", "interval_ns", duration),
    ("ttl", "ttl", _reject_with("FULL does not accept ttl")),
)
_CACHE: Final = table(
    *_SHARED,
    ("ttl", "ttl_ns", duration),
    ("interval", "interval", _reject_with("CACHE does not accept sync")),
    ("allow_delete", "allow_delete", _reject_with("CACHE does not accept allow_delete")),
    ("hard_delete", "hard_delete", _reject_with("CACHE does not accept hard_delete")),
)


def parse_operators(entry: Entry) -> Fields:
    """Parse operator JWTs, given inline or as file paths, and extract their keys and system account."""
    tokens = [_token(text, entry) for text in _strings(entry, "operators")]
    try:
        claims = [verify_jwt(token, "operator") for token in tokens]
        for operator in claims:
            _check_version(operator, entry)
            get_claim(operator.nats, "account_server_url", str)
        keys = [key for operator in claims for key in _issuer_keys(operator)]
        system = next((name for operator in claims if (name := get_claim(operator.nats, "system_account", str))), "")
    except ClaimsError as error:
        raise entry.error(f"error parsing operator JWT: {error}") from None
    if invalid := [key for key in keys if not is_public(key, KeyKind.OPERATOR)]:
        raise entry.error(f"trusted Keys {quote(invalid[0])} are required to be a valid public operator nkey")
    fields: dict[str, Any] = {
        "operators.jwts": tuple(tokens),
        "operators.trusted_keys": tuple(keys),
    }
    return fields | ({"operators.system_account": system} if system else {})


def parse_trusted_keys(entry: Entry) -> tuple[str, ...]:
    """Parse trusted operator public keys."""
    keys, listed = _strings(entry, "trusted"), entry.value.data
    positions = [element.at for element in listed] if isinstance(listed, list) else [entry.value.at]
    for key, at in zip(keys, positions, strict=True):
        if not is_public(key, KeyKind.OPERATOR):
            raise OptionError(f"trust key {quote(key)} required to be a valid public operator nkey", at=at)
    return tuple(keys)


def check_allowed_algorithms(entry: Entry) -> Fields:
    """Accept only a list that allows all that this server accepts, so that nothing has to be enforced."""
    names = _strings(entry, "allowed_algorithms")
    if not names:
        raise entry.error("allowed_algorithms cannot be empty")
    for name in names:
        if name not in POST_QUANTUM_ALGORITHMS and name.lower() not in ("ed25519", "ed25519-nkey"):
            raise entry.error(f"unsupported algorithm {quote(name)} in allowed_algorithms")
    if "ed25519" not in map(str.lower, names):
        raise entry.error(
            'allowed_algorithms must include "ed25519": natsfleet has no post-quantum keys, and always accepts Ed25519 '
            "in JWTs of versions 1 and 2"
        )
    if any(name in POST_QUANTUM_ALGORITHMS for name in names):
        entry.context.ignored_options.append('ML-DSA in "allowed_algorithms" has no effect: it is not supported')
    return {}


def parse_resolver(entry: Entry) -> Fields:
    data = entry.value.data
    if isinstance(data, dict):
        kinds = [Entry(key, value, entry.context) for key, value in data.items() if key.lower() == "type"]
        for other in kinds[1:]:
            warn_replaced(kinds[0], other.value)
        kind = kinds[0].value.data if kinds else ""
        data = kind if isinstance(kind, str) else ""
        if data.lower() == "full":
            return {
                "operators.resolver": FULL,
                "operators.directory": _directory(entry, ResolverDirectory(path=""), _FULL),
            }
        if data.lower() == "cache":
            default = ResolverDirectory(path="", limit=DEFAULT_CACHE_LIMIT, is_cache=True, may_delete=True)
            return {"operators.resolver": CACHE, "operators.directory": _directory(entry, default, _CACHE)}
    if not isinstance(data, str):
        raise entry.error(f"error parsing operator resolver, wrong type {go_type(data)}")
    if data.upper() in ("MEM", MEMORY):
        return {"operators.resolver": MEMORY}
    if url_match := _URL.fullmatch(data):
        return {"operators.resolver": URL, "operators.url": _address(url_match[1].strip("\"'"), entry)}
    raise entry.error(
        'error parsing account resolver, should be MEM or  URL("url") or a map containing dir and type '
        "state=[FULL|CACHE])"
    )


def _address(text: str, entry: Entry) -> str:
    try:
        parts = urlsplit(text)
        if parts.scheme in ("http", "https") and parts.hostname:
            return text
    except ValueError:
        pass
    raise entry.error(f"resolver URL must be an http or https URL, got {quote(text)}")


def parse_pinned_accounts(entry: Entry) -> tuple[str, ...]:
    return tuple(_strings(entry, "resolver_pinned_accounts"))


def parse_preloads(entry: Entry) -> tuple[AccountOptions, ...]:
    """Parse `resolver_preload`. A malformed JWT is an error; an account with invalid claims is left out with a warning."""
    data = entry.value.data
    if not isinstance(data, dict):
        raise entry.error("preload should be a map of account_public_key:account_jwt")
    accounts: list[AccountOptions] = []
    for key, value in data.items():
        try:
            accounts.append(_account(key, value))
        except ClaimsRuleError as error:
            entry.context.ignored_options.append(f"Account [{key}] has validation issues and is not loaded: {error}")
        except ClaimsError as error:
            entry.context.diagnostics.add_error(f"account {key} cannot be loaded: {error}", at=value.at)
        except OptionError as error:
            entry.context.diagnostics.add_error(error.message, at=error.at)
    return tuple(accounts)


def _account(key: str, value: Value) -> AccountOptions:
    if not isinstance(value.data, str):
        raise OptionError("preload map value should be a string JWT", at=value.at)
    token = extract_jwt(value.data)
    try:
        claims = verify_jwt(token, "account")
    except ClaimsError:
        raise OptionError("invalid account JWT", at=value.at) from None
    if claims.subject != key:
        raise OptionError(f"preload {quote(key)} has the JWT of account {quote(claims.subject)}", at=value.at)
    return build_account_options(claims, jwt=token)


def _strings(entry: Entry, option: str) -> Sequence[str]:
    match entry.value.data:
        case str():
            return [entry.value.data]
        case list():
            for element in entry.value.data:
                if not isinstance(element.data, str):
                    raise entry.error(f"error parsing {option}: unsupported type in array {go_type(element.data)}")
            return [str(element.data) for element in entry.value.data]
        case other:
            raise entry.error(f"error parsing {option}: unsupported type {go_type(other)}")


def _token(text: str, entry: Entry) -> str:
    if text.startswith(_INLINE):
        return text
    try:
        return extract_jwt(decode_trimmed_lines(entry.context.read_file(text)))
    except OSError as error:
        raise entry.error(f"error parsing operator JWT: {describe_os_error(error, text)}") from None
    except TextEncodingError as error:
        raise entry.error(f"error parsing operator JWT: read {text}: {error}") from None


def _issuer_keys(claims: Claims) -> tuple[str, ...]:
    """Return the keys that may sign accounts. Strict operators may use only signing keys."""
    own = () if get_claim(claims.nats, "strict_signing_key_usage", bool) else (claims.subject,)
    return own + get_strings(claims.nats, "signing_keys")


def _check_version(claims: Claims, entry: Entry) -> None:
    """Enforce the operator's `assert_server_version`."""
    required = get_claim(claims.nats, "assert_server_version", str)
    if not required:
        return
    if not re.fullmatch(r"\d{1,9}\.\d{1,9}\.\d{1,9}", required):
        raise entry.error(
            "error parsing operator JWT: asserted server version must be of the form <major>.<minor>.<update>"
        )
    parts = zip(("major", "minor", "update"), required.split("."), COMPATIBLE_RELEASE.split("."), strict=True)
    for part, minimum, actual in parts:
        if int(minimum) > int(actual):
            text = f"operator {claims.subject} expected {part} version {minimum} > server {part} version {actual}"
            raise entry.error(text)
        if int(minimum) < int(actual):
            return
