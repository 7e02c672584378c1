"""Reauthorize a client that an auth callout service admitted, from the metadata that the engine keeps for it."""

from __future__ import annotations

from services.router.auth.callout.users import recheck_callout_user
from services.router.auth.directory import AuthDirectory
from services.router.auth.jwt_recheck import JwtSession
from services.router.auth.recheck import RecheckResult
from services.router.auth.result import UserIdentity
from services.router.connections.metadata import ConnectionMetadata


def recheck_callout_client(
    metadata: ConnectionMetadata, *, before: AuthDirectory, after: AuthDirectory, now_ns: int
) -> RecheckResult:
    session = JwtSession(
        jwt=metadata.callout_jwt,
        subject=metadata.username,
        issuer=metadata.issuer,
        account=metadata.account,
        remote_ip=metadata.auth_ip,
        listener=metadata.listener,
        connection_type=metadata.connection_type,
        proxy_key=metadata.proxy_key,
    )
    identity = UserIdentity.from_label(metadata.identity)
    return recheck_callout_user(session, identity=identity, before=before, after=after, now_ns=now_ns)
