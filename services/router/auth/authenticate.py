"""Authenticate a CONNECT.

The result is a pure function of the CONNECT options, the connection context and the directory. Checks run in
nats-server's order, which determines the error that is logged when several apply. JWTs are checked in `jwt_validation`.
With auth callout, the result is a `Delegate` that an external service decides. The tokens of identity providers are
checked in `issuers`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec.structs import replace

from natsfleet.router.auth.callout.delegation import select_result
from natsfleet.router.auth.connect_options import DEFAULT_CONNECT_OPTIONS, ConnectOptions
from natsfleet.router.auth.directory import (
    AuthDirectory,
    ConnectionType,
    ListenerKind,
    ListenerPolicy,
    User,
    UserKind,
)
from natsfleet.router.auth.result import (
    ANONYMOUS,
    PROXY_REQUIRED_MESSAGE,
    AuthContext,
    Authorized,
    AuthResult,
    AwaitAccount,
    CheckPassword,
    Delegate,
    Rejected,
    UserIdentity,
    claimed_identity,
    effective_limits,
    reject_auth,
    reject_token,
)
from natsfleet.router.auth.trusted_proxies import UntrustedProxy, verify_proxy_signature
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.identity.distinguished_names import DistinguishedName, same_relative_names
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.nkeys import decode_signature, verify
from natsfleet.shared.identity.passwords import is_bcrypt, matches_plain
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote

if TYPE_CHECKING:
    from natsfleet.shared.config.options.authorization import CalloutOptions
    from natsfleet.shared.identity.certificates import PeerCertificate

UNKNOWN_ADDRESS: Final = "unknown"
"""The `remote_ip` of a browser that may be behind a proxy. It is in no source network."""

_NO_SECRET_MESSAGE: Final = "A login over HTTP from another host needs a secret that the server checks"
_PROTOCOLS: Final = (0, 1)
_LocalResult: TypeAlias = Authorized | Rejected | CheckPassword


def authenticate(*, connect_options: ConnectOptions, context: AuthContext, directory: AuthDirectory) -> AuthResult:
    """Authenticate a CONNECT. The caller must complete a `PendingAuth` result; other results are final.

    The account's connection limit needs a live count, so call `check_connection_limit` afterwards.
    """
    trusted = directory.trusted_proxies
    if not trusted or not connect_options.proxy_sig:
        return _AuthAttempt(connect_options=connect_options, context=context, directory=directory).run()
    proxy = verify_proxy_signature(connect_options.proxy_sig, nonce=context.nonce, trusted=trusted)
    if isinstance(proxy, UntrustedProxy):
        return reject_auth(
            claimed_identity(connect_options), reason=CloseReason.PROXY_NOT_TRUSTED, debug_texts=proxy.debug_texts
        )
    return _AuthAttempt(
        connect_options=connect_options, context=replace(context, proxy_key=proxy), directory=directory
    ).run()


def authenticate_without_connect(*, context: AuthContext, directory: AuthDirectory) -> AuthResult:
    """Authenticate a connection whose first operation is not CONNECT.

    This counts as an empty CONNECT if authentication is off, or if a non-nkey no_auth_user allows the connection type.
    """
    policy = directory.listeners[context.listener]
    if policy.auth_required:
        user = directory.users.get(policy.no_auth_user)
        if user is None or user.proxy_required or not user.allows(context.connection_type):
            return reject_auth(ANONYMOUS)
    return authenticate(connect_options=DEFAULT_CONNECT_OPTIONS, context=context, directory=directory)


def check_connection_limit(authorized: Authorized, *, connections: int) -> Rejected | None:
    """Return a rejection if the account's existing `connections` already reach its limit."""
    limit = authorized.account.max_connections
    if limit < 0 or connections < limit:
        return None
    return reject_over_limit(authorized, log_text=errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED)


def reject_over_limit(authorized: Authorized, *, log_text: str) -> Rejected:
    """Reject a connection that is one too many, with the error after which client libraries try again."""
    return Rejected(
        err_text=errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED,
        close_reason=CloseReason.MAXIMUM_ACCOUNT_CONNECTIONS_EXCEEDED,
        log_text=log_text,
        identity=authorized.identity,
        account=authorized.account,
        proxy_key=authorized.proxy_key,
        warning=authorized.warning,
    )


class _AuthAttempt:
    """Authentication of a single CONNECT."""

    __slots__ = ("connect_options", "context", "directory", "policy")

    def __init__(self, *, connect_options: ConnectOptions, context: AuthContext, directory: AuthDirectory) -> None:
        self.connect_options = connect_options
        self.context = context
        self.directory = directory
        self.policy: ListenerPolicy = directory.listeners[context.listener].for_connection(context.connection_type)
        if context.needs_secret:
            self.policy = replace(self.policy, no_auth_user="")

    def run(self) -> AuthResult:
        if self.context.needs_secret and not (self.policy.auth_required and self.has_secret()):
            return self.reject(claimed_identity(self.connect_options), _NO_SECRET_MESSAGE)
        if self.directory.operator_mode and self.policy.auth_required:
            return self.check_jwt(self.connect_options.jwt or self.directory.default_sentinel)
        if self.directory.issuers and not self.policy.map_certificates and self.connect_options.issued_token:
            return self.check_issued_token()
        return self.check_without_issuers()

    def check_without_issuers(self) -> AuthResult:
        result, callout = self.check_configured_users(), self.directory.callout
        return result if callout is None else self.apply_callout(result, callout)

    def check_issued_token(self) -> AuthResult:
        """The rules decide a token that names one of the issuers. Any other may be a password, or for an auth callout."""
        # Lazy imports: only needed with issuers.
        from natsfleet.router.auth.issuers.tokens import TokenError
        from natsfleet.router.auth.issuers.users import check_token

        try:
            result = check_token(self.connect_options, context=self.context, directory=self.directory)
        except TokenError as error:
            other = self.check_without_issuers()
            return reject_token(other, str(error)) if isinstance(other, Rejected) else other
        return (self.check_options(result.identity) or result) if isinstance(result, Authorized) else result

    def apply_callout(self, local: _LocalResult, callout: CalloutOptions) -> AuthResult:
        """Delegate the login unless the `auth_callout` block exempts it. The service sees the user found locally."""
        identity = (local.on_failure if isinstance(local, CheckPassword) else local).identity
        options = replace(self.connect_options, jwt="", user=identity.user or self.connect_options.user)
        if self.has_no_credentials() and identity.user == self.policy.no_auth_user != "":
            options = replace(options, password=self.directory.users[identity.user].secret)
        rejected = self.check_options(identity) or self.check_address_is_known(identity)
        delegate = rejected or Delegate(
            account=callout.account,
            issuer=callout.issuer,
            xkey=callout.xkey,
            timeout_ns=self.directory.callout_timeout_ns,
            identity=identity,
            connect_options=replace(options, nkey=identity.nkey),
            context=self.context,
        )
        is_leaf = self.context.listener is ListenerKind.LEAF
        return select_result(
            local, delegate=delegate, callout=callout, directory=self.directory, policy=self.policy, is_leaf=is_leaf
        )

    def check_configured_users(self) -> _LocalResult:
        if not self.policy.auth_required:
            return self.authorize(None, identity=claimed_identity(self.connect_options))
        if self.directory.nkeys:
            nkey = self.connect_options.nkey or (self.policy.no_auth_user if self.has_no_credentials() else "")
            if nkey in self.directory.nkeys or self.connect_options.nkey:
                return self.check_nkey(nkey)
        if self.directory.users:
            if self.policy.map_certificates:
                return self.check_certificate()
            if self.has_no_credentials() and self.policy.no_auth_user in self.directory.users:
                user = self.directory.users[self.policy.no_auth_user]
                return self.check_user(user, presented=None)
            if self.connect_options.user:
                return self.check_user(
                    self.directory.users.get(self.connect_options.user), presented=self.connect_options.password
                )
        return self.check_single_user()

    def has_no_credentials(self) -> bool:
        return not (self.connect_options.user or self.connect_options.password or self.connect_options.auth_token)

    def has_secret(self) -> bool:
        if self.directory.operator_mode and self.connect_options.jwt:
            return True  # Without a signature, only a bearer JWT passes.
        return bool(self.connect_options.password or self.connect_options.auth_token or self.connect_options.sig)

    def check_address_is_known(self, identity: UserIdentity) -> Rejected | None:
        """An auth callout service may decide by the address, so it is not asked without one."""
        if self.context.remote_ip != UNKNOWN_ADDRESS:
            return None
        return self.reject(identity, "The auth callout needs the browser's address, which a proxy may hide")

    def check_nkey(self, nkey: str) -> _LocalResult:
        user = self.directory.nkeys.get(nkey)
        identity = UserIdentity(nkey=nkey)
        if user is None or not user.allows(self.context.connection_type):
            return self.reject(identity)
        if self.lacks_required_proxy(user):
            return self.reject_unproxied(identity)
        if nkey != self.policy.no_auth_user:
            debug = self.signature_error(nkey)
            if debug:
                return self.reject(identity, debug)
        return self.authorize(user, identity=identity)

    def check_jwt(self, presented: str) -> AuthResult:
        # Lazy import: only needed in operator mode.
        from natsfleet.router.auth.jwt_validation import (
            AccountExpiredError,
            AccountMissingError,
            InvalidJwtError,
            validate_user_jwt,
        )

        try:
            user = validate_user_jwt(
                presented, directory=self.directory, address=self.context.remote_ip, now_ns=self.context.now_ns
            )
        except InvalidJwtError as error:
            sentinel = self.directory.default_sentinel
            if sentinel and presented != sentinel and not is_user_jwt(presented):
                return self.check_jwt(sentinel)
            rejected = self.reject(claimed_identity(self.connect_options), str(error))
            if not isinstance(error, AccountMissingError | AccountExpiredError) or not self.directory.has_resolver:
                return rejected
            return AwaitAccount(account=error.account, on_failure=rejected)
        identity = UserIdentity(jwt_subject=user.name)
        if self.lacks_required_proxy(user):
            return self.reject_unproxied(identity)
        if not user.allows(self.context.connection_type):
            return self.reject(identity, "Connection type not allowed")
        assert user.credentials is not None, "a JWT user must have credentials"
        debug = "" if user.credentials.bearer else self.signature_error(user.name)
        result: AuthResult = self.reject(identity, debug) if debug else self.authorize(user, identity=identity)
        if isinstance(result, Authorized) and result.account.has_callout:
            result = self.apply_account_callout(result, user)
        if (
            self.context.needs_secret
            and isinstance(result, Authorized)
            and presented == self.directory.default_sentinel
        ):
            return self.reject(identity, _NO_SECRET_MESSAGE)  # The default sentinel admits everybody.
        return result

    def apply_account_callout(self, local: Authorized, user: User) -> Authorized | Rejected | Delegate:
        """Delegate the login of a valid user of an account with external authorization, except for its `auth_users`."""
        account = local.account
        assert account.claims is not None and account.claims.authorization is not None and user.credentials is not None
        if user.name in account.claims.authorization.auth_users:
            return local
        return self.check_address_is_known(local.identity) or Delegate(
            account=account.name,
            issuer=account.name,
            xkey=account.claims.authorization.xkey,
            timeout_ns=self.directory.callout_timeout_ns,
            identity=replace(claimed_identity(self.connect_options), jwt_subject=user.name),
            connect_options=replace(self.connect_options, jwt=user.credentials.jwt),
            context=self.context,
            sentinel=user.credentials,
        )

    def signature_error(self, nkey: str) -> str:
        """Return why the nonce signature is invalid, or an empty string if it is valid."""
        if not self.connect_options.sig:
            return "Signature missing"
        signature = decode_signature(self.connect_options.sig)
        if signature is None:
            return "Signature not valid base64"
        if not self.context.nonce or not verify(nkey, message=self.context.nonce, signature=signature):
            return "Signature not verified"
        return ""

    def check_certificate(self) -> _LocalResult:
        user = _mapped_user(
            self.context.certificate, directory=self.directory, connection_type=self.context.connection_type
        )
        if user is None:
            return self.reject(claimed_identity(self.connect_options), self.certificate_error())
        warning = ""
        if self.connect_options.user:
            warning = f"User {quote(self.connect_options.user)} found in connect proto, but user required from cert"
        return _with_warning(
            self.check_user(user, presented=self.connect_options.password, by_certificate=True), warning
        )

    def certificate_error(self) -> str:
        """Return why the certificate does not map to a user."""
        if not self.context.tls:
            return "User required in cert, no TLS connection state"
        if self.context.certificate is None:
            return "User required in cert, no peer certificates found"
        if not self.context.certificate.has_identity:
            return "User required in cert, none found"
        return f"User in cert [{quote(self.context.certificate.mapped_subject)}], not found"

    def check_user(self, user: User | None, *, presented: str | None, by_certificate: bool = False) -> _LocalResult:
        """Authenticate a named user. `presented` is None for the no_auth_user."""
        if user is None or not user.allows(self.context.connection_type):
            return self.reject(
                replace(claimed_identity(self.connect_options), user=user.name if user else self.connect_options.user)
            )
        identity = replace(claimed_identity(self.connect_options), user=user.name)
        if self.lacks_required_proxy(user):
            return self.reject_unproxied(identity)
        if user.certificate_only and not by_certificate and user.name != self.policy.no_auth_user:
            return self.reject(identity, f"User {quote(user.name)} requires a client certificate")
        if presented is None:
            return self.authorize(user, identity=identity)
        return self.check_secret(user, presented=presented, identity=identity)

    def check_single_user(self) -> _LocalResult:
        single = self.policy.single
        identity = claimed_identity(self.connect_options)
        is_repeated = identity.user == self.connect_options.auth_token
        if (self.context.is_console or is_repeated) and single is not None and single.kind is UserKind.TOKEN:
            identity = replace(identity, user="")  # That field may hold the token.
        if self.lacks_required_proxy(self.policy):
            return self.reject_unproxied(identity)
        if single is None or (single.kind is UserKind.SINGLE and single.name != self.connect_options.user):
            return self.reject(identity)
        presented = self.connect_options.auth_token if single.kind is UserKind.TOKEN else self.connect_options.password
        return self.check_secret(single, presented=presented, identity=identity)

    def check_secret(self, user: User, *, presented: str, identity: UserIdentity) -> _LocalResult:
        authorized = self.authorize(user, identity=identity)
        rejected = self.reject(identity)
        if self.context.needs_secret and not presented:
            return self.reject(identity, _NO_SECRET_MESSAGE)
        if is_bcrypt(user.secret):
            return CheckPassword(hash=user.secret, password=presented, on_success=authorized, on_failure=rejected)
        return authorized if matches_plain(stored=user.secret, provided=presented) else rejected

    def lacks_required_proxy(self, rule: User | ListenerPolicy) -> bool:
        return rule.proxy_required and not self.context.proxy_key

    def reject_unproxied(self, identity: UserIdentity) -> Rejected:
        return reject_auth(identity, reason=CloseReason.PROXY_REQUIRED, debug_texts=(PROXY_REQUIRED_MESSAGE,))

    def reject(self, identity: UserIdentity, debug: str = "") -> Rejected:
        return reject_auth(identity, debug_texts=(debug,) if debug else (), proxy_key=self.context.proxy_key)

    def check_options(self, identity: UserIdentity) -> Rejected | None:
        """Reject a CONNECT that requests unsupported options."""
        if self.connect_options.account or self.connect_options.new_account:
            return self.reject(identity)
        if self.connect_options.protocol not in _PROTOCOLS:
            return self.reject_request(errors.INVALID_CLIENT_PROTOCOL, identity)
        if self.connect_options.no_responders and not (
            self.connect_options.headers and self.directory.headers_supported
        ):
            return self.reject_request(errors.NO_RESPONDERS_REQUIRES_HEADERS, identity)
        return None

    def authorize(self, user: User | None, *, identity: UserIdentity) -> Authorized | Rejected:
        if (rejected := self.check_options(identity)) is not None:
            return rejected
        account = self.directory.accounts[user.account if user else GLOBAL_ACCOUNT]
        return Authorized(
            account=account,
            identity=identity,
            user=user,
            limits=effective_limits(account, self.directory, user),
            listener=self.context.listener,
            connection_type=self.context.connection_type,
            proxy_key=self.context.proxy_key,
        )

    def reject_request(self, text: str, identity: UserIdentity) -> Rejected:
        proxy_key = self.context.proxy_key
        return Rejected(
            err_text=text, close_reason=errors.CLOSES[text], log_text=text, identity=identity, proxy_key=proxy_key
        )


def is_user_jwt(text: str) -> bool:
    from natsfleet.shared.identity.jwt_validation import verify_jwt  # Lazy import: only needed in operator mode.

    try:
        verify_jwt(text, "user")
    except ClaimsError:
        return False
    return True


def _with_warning(result: _LocalResult, warning: str) -> _LocalResult:
    if not warning:
        return result
    if isinstance(result, CheckPassword):
        on_success = replace(result.on_success, warning=warning)
        return replace(result, on_success=on_success, on_failure=replace(result.on_failure, warning=warning))
    return replace(result, warning=warning)


def _mapped_user(
    certificate: PeerCertificate | None, *, directory: AuthDirectory, connection_type: ConnectionType
) -> User | None:
    """Map a certificate to the first matching user that allows the connection type."""
    if certificate is None or not certificate.has_identity:
        return None

    def find_user(name: str) -> User | None:
        user = directory.users.get(name)
        return user if user is not None and user.allows(connection_type) else None

    for name in (*certificate.emails, *certificate.dns_names, *certificate.uris):
        user = find_user(name)
        if user is not None:
            return user
    if certificate.name is not None:
        allowed = [(name, user) for name, user in directory.names if user.allows(connection_type)]
        user = _find_user_by_dn(certificate.name, allowed)
        if user is not None:
            return user
    return find_user(certificate.subject_with_domain) or find_user(certificate.mapped_subject)


def _find_user_by_dn(subject: DistinguishedName, users: list[tuple[DistinguishedName, User]]) -> User | None:
    for name, user in users:
        if name == subject:
            return user
    for name, user in users:
        if same_relative_names(name, subject):
            return user
    return None
