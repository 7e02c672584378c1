"""Schema of `fleet { issuers }`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.options.issuers import (
    PLACEHOLDER,
    ClaimCondition,
    ClaimPath,
    IssuerOptions,
    IssuerRule,
    parse_claim_path,
)
from natsfleet.shared.config.schema.permissions import parse_permissions
from natsfleet.shared.config.schema.rules import (
    Entry,
    derive_table,
    duration,
    expect_list,
    expect_map,
    read_record,
    string,
    string_or_list,
)
from natsfleet.shared.config.syntax.values import Value
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.wire.quote import quote

_HTTPS_URL: Final = re.compile(r"https://[\w.:\[\]-]+(/[!-~]*)?", re.ASCII)


def parse_issuers(entry: Entry) -> tuple[IssuerOptions, ...]:
    issuers = dict[str, IssuerOptions]()
    for each in _elements(entry):
        with entry.context.diagnostics.collecting():
            errors = entry.context.diagnostics.error_count
            issuer = read_record(each, IssuerOptions(), _ISSUER_RULES, expected="Expected an issuer to be a map")
            if entry.context.diagnostics.error_count > errors:
                continue  # An invalid option would also be reported as missing.
            _check_issuer(issuer, each)
            if issuers.setdefault(issuer.url, issuer) is not issuer:
                raise each.error(f"the issuer {quote(issuer.url)} is listed twice")
    return tuple(issuers.values())


def _elements(entry: Entry) -> list[Entry]:
    values = expect_list(entry.value, f"Expected {entry.key} to be an array")
    return [Entry(entry.key, value, entry.context) for value in values]


def _check_issuer(issuer: IssuerOptions, entry: Entry) -> None:
    for name, value in (("an issuer URL", issuer.url), ("an audience", issuer.audiences), ("a rule", issuer.rules)):
        if not value:
            raise entry.error(f"each entry of issuers needs {name}")
    keys = issuer.keys
    if keys.file and (keys.url or keys.ca_file or keys.bearer_token_file):
        raise entry.error(
            "an issuer with keys_file fetches nothing, so it takes no keys_url, ca_file or bearer_token_file"
        )
    if not keys.file and not keys.url:
        _check_discovery_url(issuer.url, entry)


def _check_discovery_url(url: str, entry: Entry) -> None:
    if not _HTTPS_URL.fullmatch(url):
        raise entry.error(
            'issuer must be an HTTPS URL without credentials, such as "https://id.example.com", unless keys_file or '
            "keys_url is set"
        )
    if "?" in url or "#" in url:
        raise entry.error("an issuer's URL has no query and no fragment")


def parse_https_url(entry: Entry) -> str:
    if not _HTTPS_URL.fullmatch(url := string(entry)):
        raise entry.error(f'{entry.key} must be an HTTPS URL without credentials, such as "https://id.example.com"')
    return url


def parse_issuer_name(entry: Entry) -> str:
    if not (name := parse_text(entry)).isprintable():
        raise entry.error("issuer must have only printable characters")
    return name


def parse_text(entry: Entry) -> str:
    if not (text := string(entry)):
        raise entry.error(f"{entry.key} must not be empty")
    return text


def parse_texts(entry: Entry) -> tuple[str, ...]:
    texts = string_or_list(entry, what=entry.key)
    if not texts or not all(texts):
        raise entry.error(f"{entry.key} must not be empty")
    return texts


def parse_refresh(entry: Entry) -> int:
    if (refresh_ns := duration(entry)) < SECOND:
        raise entry.error('keys_refresh must be a duration of at least a second, such as "5m"')
    return refresh_ns


def parse_rules(entry: Entry) -> tuple[IssuerRule, ...]:
    return tuple(map(_rule, _elements(entry)))


def _rule(entry: Entry) -> IssuerRule:
    rule = read_record(entry, IssuerRule(), _RULE_RULES, expected="Expected a rule to be a map")
    if not rule.account:
        raise entry.error("each rule needs an account")
    return rule


def _conditions(value: Value, path: ClaimPath) -> Iterator[ClaimCondition]:
    if not (block := expect_map(value, "Expected claims to be a map")):
        raise OptionError("claims must not be empty; a rule without claims matches every valid token", at=value.at)
    for name, inner in block.items():
        if isinstance(inner.data, dict):
            yield from _conditions(inner, (*path, name))
            continue
        listed = [each.data for each in inner.data] if isinstance(inner.data, list) else [inner.data]
        values = tuple(each for each in listed if isinstance(each, str | int))
        if not values or len(values) != len(listed):
            raise OptionError(
                f"the claim {quote(name)} needs a text, a whole number, a boolean or an array of them", at=inner.at
            )
        yield ClaimCondition((*path, name), values)


def parse_rule_permissions(entry: Entry) -> Permissions:
    permissions = parse_permissions(entry)
    for side in filter(None, (permissions.publish, permissions.subscribe)):
        for subject in (*(side.allow or ()), *side.deny):
            marked = PLACEHOLDER.sub("\0", subject)
            if "{{" in marked or "}}" in marked:
                raise entry.error(f"{quote(subject)} is not a valid template; write a claim like {{{{sub}}}}")
            # The users "a-b" and "a" would share a subject if another claim could follow the hyphen.
            if any(token.count("\0") > 1 for token in re.split("[. ]", marked)):
                raise entry.error(f"{quote(subject)} has two claims in one token; put a dot between them")
    return permissions


def parse_claims(entry: Entry) -> tuple[ClaimCondition, ...]:
    return tuple(_conditions(entry.value, ()))


def parse_user_claim(entry: Entry) -> ClaimPath:
    return parse_claim_path(parse_text(entry))


_RULE_RULES: Final = derive_table(IssuerRule)
_ISSUER_RULES: Final = derive_table(IssuerOptions)
