"""Checks of `auth_callout` and `default_sentinel` against the other options."""

from __future__ import annotations

from collections.abc import Iterator

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.wire.quote import quote


def check_callout(options: Options) -> None:
    """Raise ValidationError for the first conflict."""
    if options.default_sentinel:
        _check_default_sentinel(options)
    callout = options.authorization.callout
    if callout is None:
        return
    if options.operators.enabled:
        raise ValidationError("operators do not allow authorization callouts to be configured directly")
    accounts = {account.name for account in options.accounts}
    for name in callout.allowed_accounts:
        if name not in accounts:
            raise ValidationError(f"auth_callout allowed account {quote(name)} not found in configured accounts")


def callout_errors(options: Options) -> Iterator[str]:
    """Yield the mistakes that are logged but, as in nats-server, do not prevent startup."""
    callout = options.authorization.callout
    if callout is None:
        return
    accounts = {"$G", options.system_account or "$SYS", *(account.name for account in options.accounts)}
    if callout.account not in accounts:
        yield f"Authorization callout account {quote(callout.account)} not valid"
    users = (*options.authorization.users, *(user for account in options.accounts for user in account.users))
    known = {user.nkey or user.user for user in users} | {options.authorization.user}
    known |= {block.user for block in (options.websocket, options.mqtt) if block is not None}
    for name in callout.auth_users:
        if not name or name not in known:
            yield f"Authorization callout user {quote(name)} not valid: it is not a configured user"


def _check_default_sentinel(options: Options) -> None:
    # Lazy imports: only needed in operator mode.
    from natsfleet.shared.identity.jwt_validation import get_claim, verify_jwt
    from natsfleet.shared.identity.user_limits import has_user_limits

    if not options.operators.enabled:
        raise ValidationError("default sentinel requires operators and accounts")
    try:
        nats = verify_jwt(options.default_sentinel, "user").nats
        # The template of a scoped signing key may make it a bearer token, but its account may not be loaded yet.
        is_scoped = bool(get_claim(nats, "issuer_account", str)) and not has_user_limits(nats)
        is_bearer = get_claim(nats, "bearer_token", bool)
    except ClaimsError as error:
        raise ValidationError(f"default sentinel JWT not valid: {error}") from None
    if not is_bearer and not is_scoped:
        raise ValidationError("default sentinel must be a bearer token")
