"""Handle `$SYS.REQ.CLAIMS` requests: update, lookup, list, pack and delete.

A JWT is stored only if a trusted operator issued it and this server supports its claims. Otherwise the response gives
the reason.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from natsfleet.resolver.profiles import select_profile
from natsfleet.resolver.store import ClaimsStore, StoreFullError
from natsfleet.shared.config.jwt.account_claims import build_account_options
from natsfleet.shared.config.jwt.active_accounts import cache_parsed
from natsfleet.shared.config.options.operators import OperatorOptions
from natsfleet.shared.identity.errors import SUPERSEDED, ClaimsError
from natsfleet.shared.identity.jwt_validation import (
    ANY_KIND,
    Claims,
    get_strings,
    read_issue_time_s,
    verify_jwt,
)
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.system.server_info import ServerBlock
from natsfleet.shared.wire.json_text import encode_json

STATUS_OK: Final = 200
STATUS_ERROR: Final = 500
UNKNOWN_ACCOUNT: Final = "n/a"
_DELETE_MARK: Final = "-"
"""Precedes the account in a line of a PACK response that has the request to delete it."""
_WAS_DELETED: Final = "jwt was deleted, it must be re-issued"
_WAS_REISSUED: Final = "jwt was re-issued after the delete"


class ClaimsResult(Struct, frozen=True, kw_only=True):
    """The result of an update or delete. `account` is empty for multi-account requests; `error` is set on failure.

    `changes` maps each affected account to its new JWT, or to an empty string if it was deleted.
    """

    account: str = ""
    message: str = ""
    error: str = ""
    changes: Mapping[str, str] = field(default_factory=dict)


class ClaimsHandler:
    """Serves claims requests from a store. `server` returns the `server` object for each response."""

    def __init__(
        self,
        store: ClaimsStore,
        operators: OperatorOptions,
        *,
        system_account: str,
        server: Callable[[], ServerBlock],
        is_active: Callable[[str], bool],
        active_token: Callable[[str], str] = lambda account: "",
    ) -> None:
        self._active_token = active_token
        self._profile = select_profile(operators)
        self._is_active = is_active
        self._store = store
        self._operators = operators
        self._operator_keys = {verify_jwt(jwt, "operator").subject for jwt in operators.jwts}
        self._server = server
        self.system_account = system_account

    def encode_response(self, result: ClaimsResult) -> bytes:
        """Encode a result as the JSON response."""
        account = {"account": result.account} if result.account else {}
        if result.error:
            error = {**account, "code": STATUS_ERROR, "description": result.error}
            return encode_json({"server": self._server(), "error": error})
        return encode_json(
            {"server": self._server(), "data": {**account, "code": STATUS_OK, "message": result.message}}
        )

    def update(self, token: str, *, expected_account: str = "") -> ClaimsResult:
        """Handle a pushed account JWT. Its subject must equal `expected_account`, if given."""
        if not token and expected_account and self._profile.skipped:
            return ClaimsResult(account=expected_account, error="jwt update error - request body is empty")
        if self._profile.skipped:
            claims = None if expected_account else _try_decode(token)
            account = expected_account if claims is None else claims.subject
            if account and not self._is_active(account):
                return ClaimsResult(account=account, message=self._profile.skipped)
        return self.store_jwt(token, expected_account=expected_account)

    def store_jwt(self, token: str, *, expected_account: str = "") -> ClaimsResult:
        """Validate and store an account JWT from any source."""
        result = self.validate(token, expected_account=expected_account)
        return result if result.error else self.store_valid_jwt(token, account=result.account)

    def store_valid_jwt(self, token: str, *, account: str) -> ClaimsResult:
        """Store a JWT that has passed `validate`, unless the account has a newer one or was deleted since."""
        if self.is_superseded(token, account=account):
            reason = _WAS_DELETED if self._store.find_deleted(account) else SUPERSEDED
            return ClaimsResult(account=account, error=f"{self._profile.failed} - {reason}")
        try:
            changes = {account: token} if self._store.put(account, token) else {}
        except (StoreFullError, OSError) as error:
            return ClaimsResult(account=account, error=f"{self._profile.failed} - {error}")
        return ClaimsResult(account=account, message=self._profile.updated, changes=changes)

    def make_durable(self, results: Sequence[ClaimsResult]) -> Sequence[ClaimsResult]:
        """Sync the store after a batch, and return its results. None of them is a success if that fails."""
        try:
            self._store.sync()
        except OSError as error:
            return [replace(result, error=result.error or f"{self._profile.failed} - {error}") for result in results]
        return results

    def is_superseded(self, token: str, *, account: str) -> bool:
        """Anyone can keep a copy of an older JWT, and storing it would undo a revocation or a delete."""
        if deleted := self._store.find_deleted(account):
            return read_issue_time_s(token) <= read_issue_time_s(deleted)
        if not self._find_current(account):
            return False
        return self._has_jwt_after(read_issue_time_s(token), account=account)

    def _find_current(self, account: str) -> str:
        return self._store.tokens.get(account) or self._active_token(account)  # A cache may evict a JWT in use.

    def _has_jwt_after(self, time_s: int, *, account: str) -> bool:
        stored = self._find_current(account)
        if not stored or time_s >= read_issue_time_s(stored):
            return False  # This is the usual case, and needs no further check of a signature.
        current = _try_decode(stored)
        return current is not None and current.issuer in self._operators.issuers

    def validate(self, token: str, *, expected_account: str = "") -> ClaimsResult:
        """Check that a JWT is trusted and supported. The result has its account and any error."""
        account = UNKNOWN_ACCOUNT
        try:
            claims = verify_jwt(token, "account")
            account = claims.subject
            if expected_account not in ("", account):
                account = expected_account
                raise ClaimsError("subject does not match jwt content")
            if claims.issuer not in self._operators.issuers:
                if claims.issuer in self._operator_keys:
                    raise ClaimsError("operator requires issuer to be a signing key")
                raise ClaimsError(self._profile.untrusted_issuer)
        except ClaimsError as error:
            return ClaimsResult(account=account, error=f"{self._profile.failed} - {error}")
        try:
            cache_parsed(build_account_options(claims, jwt=token))
        except ClaimsError as error:
            return ClaimsResult(account=account, error=f"{self._profile.invalid} - validation errors: [{error}]")
        return ClaimsResult(account=account)

    def lookup(self, account: str) -> bytes | None:
        """Return an account's JWT, empty bytes if it is unknown, or None if `account` is not a public key."""
        return self._store.tokens.get(account, "").encode() if is_public(account) else None

    def list_accounts(self, *, now_s: int) -> bytes:
        """Encode the list of unexpired accounts."""
        return encode_json({"data": self._store.unexpired(now_s=now_s), "server": self._server()})

    def pack(self, digest: bytes, *, now_s: int) -> list[bytes]:
        """Return the PACK responses: the unexpired JWTs and the deletes unless `digest` matches, then an empty one."""
        if digest == self._store.digest():
            return [b""]
        tokens = self._store.tokens
        lines = [f"{account}|{tokens[account]}".encode() for account in self._store.unexpired(now_s=now_s)]
        deleted = self._store.list_deleted() if digest else {}  # A tool sends no digest, and expects only accounts.
        named = {record: self._list_deleted_by(record) for record in set(deleted.values())}
        for account, record in deleted.items():
            if account in named[record]:
                lines.append(f"{_DELETE_MARK}{account}|{record}".encode())
        return [*lines, b""]

    def merge(self, packed: str) -> Mapping[str, str]:
        """Merge one line of a peer's PACK response and return the changes. The more recently issued JWT wins."""
        account, _, token = packed.partition("|")
        if account.startswith(_DELETE_MARK):
            return self._merge_delete(account.removeprefix(_DELETE_MARK), token)
        if self._store.tokens.get(account) == token:
            return {}
        remote, local = _try_decode(token), _try_decode(self._store.tokens.get(account, ""))
        if local is not None and local.issuer not in self._operators.issuers:
            local = None  # left over from a different operator
        if remote is None or remote.subject != account or (local is not None and local.issued_s > remote.issued_s):
            return {}
        # The ID cannot break a tie, because nsc does not derive it from the account's claims.
        if local is not None and local.issued_s == remote.issued_s and self._store.tokens[account] > token:
            return {}
        return self.store_jwt(token, expected_account=account).changes

    def _merge_delete(self, account: str, request: str) -> Mapping[str, str]:
        if self._store.find_deleted(account) == request or account not in self._list_deleted_by(request):
            return {}
        return self._delete_accounts((account,), request).changes

    def _list_deleted_by(self, request: str) -> frozenset[str]:
        """Return the accounts of a request to delete. One that this server would refuse has none."""
        try:
            return frozenset(self._validate_delete(verify_jwt(request, ANY_KIND)))
        except ClaimsError:
            return frozenset()

    def delete(self, token: str) -> ClaimsResult:
        """Delete the accounts listed in an operator-signed request."""
        requester = ""
        try:
            claims = verify_jwt(token, ANY_KIND)
            requester = claims.subject
            accounts = self._validate_delete(claims)
        except ClaimsError as error:
            return ClaimsResult(error=f"delete accounts request by {requester} failed - {error}")
        return self._delete_accounts(accounts, token)

    def _delete_accounts(self, accounts: Sequence[str], request: str) -> ClaimsResult:
        requested_s = read_issue_time_s(request)
        failures: list[str] = []
        changes: dict[str, str] = {}
        for account in accounts:
            if self._has_jwt_after(requested_s, account=account):
                failures.append(_WAS_REISSUED)
                continue
            try:
                # A cache may have evicted the JWT of an active account.
                if self._store.delete(account, request) or self._is_active(account):
                    changes[account] = ""
            except OSError as error:
                failures.append(str(error))
        if failures:
            done = len(accounts) - len(failures)
            reasons = "\n".join(failures)
            return ClaimsResult(
                error=f"deleted {done} accounts, failed for {len(failures)} - {reasons}", changes=changes
            )
        return ClaimsResult(message=f"deleted {len(accounts)} accounts", changes=changes)

    def _validate_delete(self, claims: Claims) -> tuple[str, ...]:
        """Return the accounts to delete. Raise ClaimsError if the request is not allowed."""
        operators = self._operators
        assert operators.directory is not None, "a resolver with a store has a directory"
        if not operators.directory.may_delete:
            raise ClaimsError("delete must be enabled in server config")
        if claims.issuer not in operators.issuers:
            raise ClaimsError("not trusted")
        if claims.issuer != claims.subject:
            raise ClaimsError("not self signed")
        accounts = get_strings(claims.nats, "accounts")
        if "accounts" not in claims.nats or not all(is_public(account, KeyKind.ACCOUNT) for account in accounts):
            raise ClaimsError("malformed request")
        if self.system_account in accounts:
            raise ClaimsError("not allowed to delete system account")
        return accounts


def _try_decode(token: str) -> Claims | None:
    try:
        return verify_jwt(token, "account") if token else None
    except ClaimsError:
        return None
