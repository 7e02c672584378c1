"""Selects the JWT accounts issued by trusted operators and authorizes their imports.

Imports are validated as in the config file, except that an invalid one is dropped instead of failing startup: the
exporter can change its JWT at any time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache, lru_cache
from typing import Final, TypeVar

from msgspec.structs import replace

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.import_validation import AccountExports, find_invalid_imports
from natsfleet.shared.config.jwt.import_export_rules import find_activation_problem, list_signing_keys
from natsfleet.shared.config.options.accounts import AccountClaims, AccountOptions
from natsfleet.shared.config.options.imports_exports import Export, InactiveImport, ServiceImport, StreamImport
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.jwt_validation import decode_unverified, get_claim, get_strings

URL_RESOLVER: Final = "URL"
PLACEHOLDER_CLAIMS: Final = AccountClaims(jwt="", issuer="")
"""Claims of a system account whose JWT has not arrived yet. A holder of the account's key can push it."""

_ExportT = TypeVar("_ExportT", bound=Export)
_ImportT = TypeVar("_ImportT", StreamImport, ServiceImport)


def with_operator_defaults(options: Options) -> Options:
    """Accept any operator's system account, and resolve accounts at a single operator's `account_server_url`."""
    operators = options.operators
    claims = [decode_unverified(token)["nats"] for token in operators.jwts]
    if options.system_account and any(nats.get("system_account") == options.system_account for nats in claims):
        operators = replace(operators, system_account=options.system_account)
    url = get_claim(claims[0], "account_server_url", str) if len(claims) == 1 else ""
    if not operators.resolver and url.lower().startswith(("http://", "https://")):
        operators = replace(operators, resolver=URL_RESOLVER, url=f"{url.rstrip('/')}/accounts/")
    return replace(options, operators=operators)


@lru_cache(maxsize=1)
def strict_issuers(operator_jwts: tuple[str, ...]) -> frozenset[str]:
    """Return the signing keys of operators with `strict_signing_key_usage`. Their accounts must use signing keys too."""
    claims = [decode_unverified(token)["nats"] for token in operator_jwts]
    strict = [nats for nats in claims if get_claim(nats, "strict_signing_key_usage", bool)]
    return frozenset(key for nats in strict for key in get_strings(nats, "signing_keys"))


@lru_cache(maxsize=1)
def issuer_expiries(operator_jwts: tuple[str, ...]) -> Mapping[str, int]:
    """Return when each key of the operators expires, or 0. The last to expire counts for a key that several have."""
    expiries: dict[str, list[int]] = {}
    for claims in map(decode_unverified, operator_jwts):
        for key in (claims["sub"], *get_strings(claims["nats"], "signing_keys")):
            expiries.setdefault(key, []).append(get_claim(claims, "exp", int))
    return {key: 0 if 0 in times_s else max(times_s) for key, times_s in expiries.items()}


@lru_cache(maxsize=1)
def _issuer_starts(operator_jwts: tuple[str, ...]) -> Mapping[str, int]:
    """Return when each key of the operators becomes valid, or 0. The earliest counts for a key that several have."""
    starts: dict[str, list[int]] = {}
    for claims in map(decode_unverified, operator_jwts):
        for key in (claims["sub"], *get_strings(claims["nats"], "signing_keys")):
            starts.setdefault(key, []).append(get_claim(claims, "nbf", int))
    return {key: min(times_s) for key, times_s in starts.items()}


def check_any_operator_is_valid(operator_jwts: tuple[str, ...], *, now_s: float) -> None:
    """Raise ValidationError if all operators have expired, so that nobody could log in."""
    if all(0 < expires_s < now_s for expires_s in issuer_expiries(operator_jwts).values()):
        raise ValidationError(
            "the JWT of every trusted operator has expired, so nobody could log in; "
            "renew it with `nsc edit operator --expiry`, or correct this machine's clock"
        )


def differ_only_in_expiry(old_jwts: Sequence[str], new_jwts: Sequence[str]) -> bool:
    """Return whether the new operator JWTs are the old ones, some of them issued again with another `exp`."""
    renewed = dict.fromkeys(("exp", "iat", "jti"))
    old_claims = [decode_unverified(token) | renewed for token in old_jwts]
    new_claims = [decode_unverified(token) | renewed for token in new_jwts]
    return old_claims == new_claims


def _with_operator_terms(
    account: AccountOptions, claims: AccountClaims, operator_jwts: tuple[str, ...]
) -> AccountOptions:
    strict = claims.issuer in strict_issuers(operator_jwts)
    expires_s = issuer_expiries(operator_jwts).get(claims.issuer, 0)
    starts_s = _issuer_starts(operator_jwts).get(claims.issuer, 0)
    if not strict and not expires_s and not starts_s:
        return account  # A reload recognizes an unchanged account by its identity.
    claims = replace(claims, strict=strict, operator_starts_s=starts_s, operator_expires_s=expires_s)
    return replace(account, claims=claims)


def with_trusted_accounts(options: Options) -> Options:
    """Return `options` with the system account and all accounts issued by trusted operators."""
    operators = options.operators
    issuers = operators.issuers
    issued = [
        _with_operator_terms(account, account.claims, operators.jwts)
        for account in operators.preloads
        if account.claims and account.claims.issuer in issuers
    ]
    system_account = options.system_account or operators.system_account
    if operators.has_dynamic_resolver and system_account not in ("", *(account.name for account in issued)):
        issued.append(AccountOptions(name=system_account, claims=PLACEHOLDER_CLAIMS))
    return replace(
        options,
        accounts=(*options.accounts, *_authorize_imports({account.name: account for account in issued})),
        system_account=system_account,
        operators=replace(operators, preloads=()),
    )


def _authorize_imports(known: Mapping[str, AccountOptions]) -> list[AccountOptions]:
    """Drop invalid imports, and add importers with valid activation tokens to the private exports."""
    activations = _Activations(known)
    known = {name: activations.check_imports(account) for name, account in known.items()}
    known = {name: activations.open_exports(account) for name, account in known.items()}
    invalid: dict[str, list[InactiveImport]] = {}
    for error in find_invalid_imports(known):
        invalid.setdefault(error.importer, []).append(InactiveImport(error.imported, error.text))
    return [_drop_imports(account, invalid.get(account.name, ())) for account in known.values()]


class _Activations:
    """Matches imports with exports and checks their activation tokens. Call `check_imports` for all accounts first."""

    def __init__(self, known: Mapping[str, AccountOptions]) -> None:
        self._known = known
        self._exports = AccountExports(known)
        self._signing_keys = cache(lambda name: list_signing_keys(known[name]))
        self._importers: dict[str, dict[tuple[type, str], list[str]]] = {}
        """By exporting account, then by the export's type and subject."""

    def check_imports(self, account: AccountOptions) -> AccountOptions:
        """Return the account without its unauthorized imports."""
        if account.claims is None or not (account.stream_imports or account.service_imports):
            return account
        inactive: list[InactiveImport] = []
        return replace(
            account,
            stream_imports=tuple(self._authorized(account.stream_imports, account, inactive)),
            service_imports=tuple(self._authorized(account.service_imports, account, inactive)),
            claims=replace(account.claims, inactive_imports=tuple(inactive)),
        )

    def open_exports(self, account: AccountOptions) -> AccountOptions:
        """Return the account with the authorized importers listed in its private exports."""
        importers = self._importers.get(account.name)
        if importers is None:
            return account

        def opened(exports: Sequence[_ExportT]) -> tuple[_ExportT, ...]:
            return tuple(
                replace(item, accounts=tuple(importers.get((type(item), item.subject), ()))) for item in exports
            )

        return replace(
            account, stream_exports=opened(account.stream_exports), service_exports=opened(account.service_exports)
        )

    def _authorized(
        self, imports: Iterable[_ImportT], importer: AccountOptions, inactive: list[InactiveImport]
    ) -> Iterator[_ImportT]:
        tokens = {} if importer.claims is None else dict(importer.claims.activations)
        for imported in imports:
            exporter = self._known.get(imported.account)
            export = None if exporter is None else self._exports.of_exporter(imported).find(imported.subject)
            if exporter is None:
                problem = "the exporting account is unknown or invalid"
            elif export is None:
                problem = "the exporting account does not export this subject"
            elif not export.token_required:
                yield imported
                continue
            elif not (
                problem := find_activation_problem(
                    tokens.get(imported),
                    importer=importer.name,
                    exporter=exporter.name,
                    signing_keys=self._signing_keys(exporter.name),
                    export=export,
                )
            ):
                by_export = self._importers.setdefault(exporter.name, {})
                by_export.setdefault((type(export), export.subject), []).append(importer.name)
                yield replace(imported, period=tokens[imported].period)
                continue
            inactive.append(InactiveImport(imported, problem))


def _drop_imports(account: AccountOptions, invalid: Sequence[InactiveImport]) -> AccountOptions:
    if not invalid or account.claims is None:
        return account
    dropped = {id(item.imported) for item in invalid}  # by identity, so that the first of two equal imports stays
    return replace(
        account,
        stream_imports=tuple(item for item in account.stream_imports if id(item) not in dropped),
        service_imports=tuple(item for item in account.service_imports if id(item) not in dropped),
        claims=replace(account.claims, inactive_imports=(*account.claims.inactive_imports, *invalid)),
    )
