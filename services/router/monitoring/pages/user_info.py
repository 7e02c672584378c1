"""Build the response to `$SYS.REQ.USER.INFO`."""

from __future__ import annotations

from msgspec import Struct

from natsfleet.router.auth.directory import AuthDirectory, User
from natsfleet.router.connections.metadata import ConnectionMetadata
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission


class SubjectRules(Struct, frozen=True, kw_only=True, omit_defaults=True):
    allow: list[str] = []
    deny: list[str] = []


class ResponseRules(Struct, frozen=True, kw_only=True, omit_defaults=True):
    max: int
    ttl: int


class PermissionsInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    publish: SubjectRules
    subscribe: SubjectRules
    responses: ResponseRules | None = None


class UserInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    user: str
    account: str
    account_name: str
    user_name: str = ""
    permissions: PermissionsInfo | None = None
    expires: int | None = None


def user_info(metadata: ConnectionMetadata, directory: AuthDirectory, *, now_ns: int) -> UserInfo:
    """Render a connection's user, account, permissions and remaining lifetime."""
    user = _jwt_user(metadata, directory, now_ns=now_ns) if metadata.jwt else metadata.configured_user(directory)
    permissions = metadata.granted_permissions or (user.permissions if user else None)
    expires_ns = user.credentials.expires_ns if user and user.credentials else metadata.granted_expires_ns
    return UserInfo(
        user=metadata.user,
        account=metadata.account,
        account_name=metadata.account_name or metadata.account,
        user_name=metadata.jwt_name,
        permissions=None if permissions is None else _permissions(permissions),
        expires=None if expires_ns is None else max(expires_ns - now_ns, 0),
    )


def _jwt_user(metadata: ConnectionMetadata, directory: AuthDirectory, *, now_ns: int) -> User | None:
    from natsfleet.router.auth.jwt_validation import InvalidJwtError, validate_user_jwt  # Lazy import.

    try:
        return validate_user_jwt(metadata.jwt, directory=directory, address=metadata.auth_ip, now_ns=now_ns)
    except InvalidJwtError:
        return None  # the connection is about to be closed


def _permissions(permissions: Permissions) -> PermissionsInfo:
    responses = permissions.responses
    return PermissionsInfo(
        publish=_subjects(permissions.publish),
        subscribe=_subjects(permissions.subscribe),
        responses=ResponseRules(max=responses.max_msgs, ttl=responses.expires_ns) if responses else None,
    )


def _subjects(permission: SubjectPermission | None) -> SubjectRules:
    return (
        SubjectRules(allow=list(permission.allow or ()), deny=list(permission.deny)) if permission else SubjectRules()
    )
