"""Build the response to `$SYS.REQ.USER.INFO`."""

from __future__ import annotations

from typing import Any

from services.router.auth.directory import AuthDirectory, User, UserKind
from services.router.connections.metadata import ConnectionMetadata
from services.shared.identity.permissions import Permissions, SubjectPermission


def user_info(metadata: ConnectionMetadata, directory: AuthDirectory, *, now_ns: int) -> dict[str, Any]:
    """Render a connection's user, account, permissions and remaining lifetime."""
    account = metadata.account
    result: dict[str, Any] = {"user": metadata.user, "account": account}
    result["account_name"] = metadata.account_name or account
    if metadata.jwt_name:
        result["user_name"] = metadata.jwt_name
    user = _jwt_user(metadata, directory, now_ns=now_ns) if metadata.jwt else _user(metadata, directory)
    if user is not None and user.permissions is not None:
        result["permissions"] = _permissions(user.permissions)
    if metadata.callout_permissions is not None:
        result["permissions"] = _permissions(metadata.callout_permissions)
    if user is not None and user.credentials is not None and user.credentials.expires_ns is not None:
        result["expires"] = max(user.credentials.expires_ns - now_ns, 0)
    return result


def _jwt_user(metadata: ConnectionMetadata, directory: AuthDirectory, *, now_ns: int) -> User | None:
    from services.router.auth.jwt_validation import InvalidJwtError, validate_user_jwt  # Lazy import.

    try:
        return validate_user_jwt(metadata.jwt, directory=directory, address=metadata.auth_ip, now_ns=now_ns)
    except InvalidJwtError:
        return None  # the connection is about to be closed


def _user(metadata: ConnectionMetadata, directory: AuthDirectory) -> User | None:
    match metadata.user_kind:
        case UserKind.PASSWORD:
            return directory.users.get(metadata.username)
        case UserKind.NKEY:
            return directory.nkeys.get(metadata.username)
        case UserKind.SINGLE | UserKind.TOKEN:
            return directory.listeners[metadata.listener].single
        case _:
            return None


def _permissions(permissions: Permissions) -> dict[str, Any]:
    result: dict[str, Any] = {
        "publish": _subjects(permissions.publish),
        "subscribe": _subjects(permissions.subscribe),
    }
    if permissions.responses is not None:
        result["responses"] = {"max": permissions.responses.max_msgs, "ttl": permissions.responses.expires_ns}
    return result


def _subjects(permission: SubjectPermission | None) -> dict[str, Any]:
    result: dict[str, Any] = {}
    if permission is not None and permission.allow:
        result["allow"] = list(permission.allow)
    if permission is not None and permission.deny:
        result["deny"] = list(permission.deny)
    return result
