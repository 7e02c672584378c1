"""Decides what is done with the JWTs that are sent, and what is answered (reference: security 6.4 to 6.7).

Promise: what is kept was issued by a trusted operator and can be served here; whoever sends something else is told why.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from msgspec import Struct, field

from services.resolver.manner import manner
from services.resolver.store import ClaimsStore, StoreFullError
from services.shared.config.account_claims import claimed_account
from services.shared.config.options.operators import OperatorOptions
from services.shared.identity.claims import ANY, Claims, read_claims, texts
from services.shared.identity.errors import ClaimsError
from services.shared.identity.nkeys import KeyKind, is_public
from services.shared.wire.json_text import compact

DONE: Final = 200
FAILED: Final = 500
UNREADABLE: Final = "n/a"


class Outcome(Struct, frozen=True, kw_only=True):
    """What became of a request. `account` is empty where there were several; `fault` says why nothing was done.

    `changes` has the JWTs that are kept now, by account, and nothing for those that were removed.
    """

    account: str = ""
    message: str = ""
    fault: str = ""
    changes: Mapping[str, str] = field(default_factory=dict)


class Desk:
    """Answers for one store. `server` gives the block about this server for its next message, `is_in_force` is asked about
    accounts."""

    __slots__ = ("_is_in_force", "_manner", "_operators", "_server", "_store", "system_account")

    def __init__(
        self, store: ClaimsStore, operators: OperatorOptions, *, system_account: str,
        server: Callable[[], dict[str, Any]], is_in_force: Callable[[str], bool],
    ) -> None:  # fmt: skip
        self._manner = manner(operators)
        self._is_in_force = is_in_force
        self._store = store
        self._operators = operators
        self._server = server
        self.system_account = system_account

    def answer(self, outcome: Outcome) -> bytes:
        """What whoever asked is told."""
        account = {"account": outcome.account} if outcome.account else {}
        if outcome.fault:
            error = {**account, "code": FAILED, "description": outcome.fault}
            return compact({"server": self._server(), "error": error})
        return compact({"server": self._server(), "data": {**account, "code": DONE, "message": outcome.message}})

    def update(self, token: str, *, about: str = "") -> Outcome:
        """Somebody has sent the JWT of an account, which must be the one it is said to be `about`."""
        if not token and about and self._manner.skipped:
            return Outcome(account=about, fault="jwt update error - request body is empty")
        claims = _read(token)
        account = about or ("" if claims is None else claims.subject)
        if account and self._manner.skipped and not self._is_in_force(account):
            return Outcome(account=account, message=self._manner.skipped)
        return self.keep(token, about=about)

    def keep(self, token: str, *, about: str = "") -> Outcome:
        """Keeps the JWT of an account, wherever it came from."""
        account = UNREADABLE
        try:
            claims = read_claims(token, "account")
            account = claims.subject
            if about not in ("", account):
                account = about
                raise ClaimsError("subject does not match jwt content")
            if self._operators.strict and claims.issuer in self._identities():
                raise ClaimsError("operator requires issuer to be a signing key")
            if claims.issuer not in self._operators.issuers:
                raise ClaimsError(self._manner.stranger)
            try:
                claimed_account(claims, jwt=token)
            except ClaimsError as error:
                return Outcome(account=account, fault=f"{self._manner.invalid} - validation errors: [{error}]")
            changes = {account: token} if self._store.keep(account, token) else {}
        except (ClaimsError, StoreFullError, OSError) as error:
            return Outcome(account=account, fault=f"{self._manner.failed} - {error}")
        return Outcome(account=account, message=self._manner.updated, changes=changes)

    def _identities(self) -> set[str]:
        """The keys that operators are known by."""
        return {read_claims(jwt, "operator").subject for jwt in self._operators.jwts}

    def lookup(self, account: str) -> bytes | None:
        """The JWT of an account, empty when it is not known; nothing for what is no key."""
        return self._store.tokens.get(account, "").encode() if is_public(account) else None

    def accounts(self, *, now_s: int) -> bytes:
        """All accounts whose time is not over."""
        return compact({"data": [account for account, _ in self._valid(now_s)], "server": self._server()})

    def pack(self, digest: bytes, *, now_s: int) -> list[bytes]:
        """All JWTs for a server that has others, and an empty message behind them."""
        if digest == self._store.digest():
            return [b""]
        return [*(f"{account}|{token}".encode() for account, token in self._valid(now_s)), b""]

    def _valid(self, now_s: int) -> list[tuple[str, str]]:
        return [
            (account, token)
            for account, token in self._store.tokens.items()
            if (claims := _read(token)) is not None and not 0 < claims.expires_s < now_s
        ]

    def merge(self, packed: str) -> Mapping[str, str]:
        """Takes a line of another server's pack; returns what that changed. The JWT that was issued later counts."""
        account, _, token = packed.partition("|")
        theirs, ours = _read(token), _read(self._store.tokens.get(account, ""))
        if ours is not None and ours.issuer not in self._operators.issuers:
            ours = None  # from a time when somebody else had the directory
        if theirs is None or theirs.subject != account or (ours is not None and ours.issued_s > theirs.issued_s):
            return {}
        if ours is not None and ours.issued_s == theirs.issued_s and ours.token_id >= theirs.token_id:
            return {}
        return self.keep(token, about=account).changes

    def delete(self, token: str) -> Outcome:
        """Removes the accounts that an operator's JWT names."""
        asker = ""
        try:
            claims = read_claims(token, ANY)
            asker = claims.subject
            accounts = self._deletable(claims)
        except ClaimsError as error:
            return Outcome(fault=f"delete accounts request by {asker} failed - {error}")
        failures: list[str] = []
        changes: dict[str, str] = {}
        for account in accounts:
            try:
                changes |= {account: ""} if self._store.remove(account) else {}
            except OSError as error:
                failures.append(str(error))
        if failures:
            done = len(accounts) - len(failures)
            reasons = "\n".join(failures)
            return Outcome(fault=f"deleted {done} accounts, failed for {len(failures)} - {reasons}", changes=changes)
        return Outcome(message=f"deleted {len(accounts)} accounts", changes=changes)

    def _deletable(self, claims: Claims) -> tuple[str, ...]:
        """The accounts to delete; raises ClaimsError unless that may be."""
        operators = self._operators
        assert operators.directory is not None, "a resolver with a store has a directory"
        if not operators.directory.may_delete:
            raise ClaimsError("delete must be enabled in server config")
        if claims.issuer not in operators.issuers:
            raise ClaimsError("not trusted")
        if claims.issuer != claims.subject:
            raise ClaimsError("not self signed")
        accounts = texts(claims.nats, "accounts")
        if "accounts" not in claims.nats or not all(is_public(account, KeyKind.ACCOUNT) for account in accounts):
            raise ClaimsError("malformed request")
        if self.system_account in accounts:
            raise ClaimsError("not allowed to delete system account")
        if preloaded := set(accounts) & set(operators.directory.preloaded):
            raise ClaimsError(f"{min(preloaded)} is in the configuration (resolver_preload)")
        return accounts


def _read(token: str) -> Claims | None:
    try:
        return read_claims(token, "account") if token else None
    except ClaimsError:
        return None
