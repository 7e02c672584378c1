"""Build the response to `$SYS.REQ.USER.INFO`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from services.router.auth.directory import AuthDirectory, ListenerKind, User, UserKind
from services.shared.identity.permissions import Permissions, SubjectPermission


def user_info(metadata: Mapping[str, Any], directory: AuthDirectory) -> dict[str, Any]:
    """Render a connection's user, account and any permissions."""
    account = metadata.get("account", "")
    result: dict[str, Any] = {"user": metadata.get("user", ""), "account": account}
    result["account_name"] = metadata.get("account_name", account)
    if metadata.get("user_name"):
        result["user_name"] = metadata["user_name"]
    user = _user(metadata, directory)
    if user is not None and user.permissions is not None:
        result["permissions"] = _permissions(user.permissions)
    return result


def _user(metadata: Mapping[str, Any], directory: AuthDirectory) -> User | None:
    match metadata.get("kind", ""):
        case UserKind.PASSWORD.value:
            return directory.users.get(metadata.get("username", ""))
        case UserKind.NKEY.value:
            return directory.nkeys.get(metadata.get("username", ""))
        case UserKind.SINGLE.value | UserKind.TOKEN.value:
            return directory.listeners[ListenerKind(metadata["listener"])].single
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
