"""Select the logins that the service of an `auth_callout` block decides."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from natsfleet.router.auth.directory import AuthDirectory, ListenerPolicy, UserKind
from natsfleet.router.auth.result import Authorized, CheckPassword, Delegate, Rejected, UserIdentity
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.wire.close_reasons import CloseReason

if TYPE_CHECKING:
    from natsfleet.shared.config.options.authorization import CalloutOptions


def select_result(
    local: Authorized | Rejected | CheckPassword,
    *,
    delegate: Delegate | Rejected,
    callout: CalloutOptions,
    directory: AuthDirectory,
    policy: ListenerPolicy,
    is_leaf: bool,
) -> Authorized | Rejected | CheckPassword | Delegate:
    """Return the `local` result for `auth_users` and for users outside `allowed_accounts`, otherwise `delegate`."""

    def after_success(authorized: Authorized) -> Authorized | Rejected | Delegate:
        user, account = authorized.user, authorized.account.name
        if user is not None and user.kind is not UserKind.TOKEN and user.name in callout.auth_users:
            return authorized
        is_exempt = callout.allowed_accounts and account not in (GLOBAL_ACCOUNT, *callout.allowed_accounts)
        return authorized if is_exempt and not is_leaf else delegate

    def after_failure(rejected: Rejected | Delegate) -> Rejected | Delegate:
        if isinstance(rejected, Delegate):
            return rejected
        is_auth_user = _configured_name(rejected.identity, directory, policy) in callout.auth_users
        if is_auth_user or rejected.close_reason is not CloseReason.AUTHENTICATION_FAILURE:
            return replace(rejected, event_account=callout.account)
        return delegate

    def after(result: Authorized | Rejected | Delegate) -> Authorized | Rejected | Delegate:
        return after_success(result) if isinstance(result, Authorized) else after_failure(result)

    if not isinstance(local, CheckPassword):
        return after(local)
    on_success = after(local.on_success)
    if on_success is delegate:
        return delegate  # the password makes no difference, so skip bcrypt
    return replace(local, on_success=on_success, on_failure=after_failure(local.on_failure))


def _configured_name(identity: UserIdentity, directory: AuthDirectory, policy: ListenerPolicy) -> str | None:
    """Return the name of the configured user that the connection claims to be."""
    if identity.nkey in directory.nkeys:
        return identity.nkey
    is_single = policy.single is not None and policy.single.name == identity.user
    return identity.user if identity.user and (is_single or identity.user in directory.users) else None
