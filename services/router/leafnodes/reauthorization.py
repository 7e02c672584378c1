"""Applies a reload to the established leafnode connections."""

from __future__ import annotations

from collections.abc import Mapping
from typing import assert_never

from natsfleet.router.auth.directory import AuthDirectory, UserKind
from natsfleet.router.auth.recheck import SILENT_CLOSE, Close, Keep, RecheckResult, ReplacePermissions, recheck
from natsfleet.router.auth.result import Authorized, ConnectionLimits, effective_limits
from natsfleet.router.leafnodes.handovers import bind_account, build_template
from natsfleet.router.leafnodes.payload_limits import PayloadLimits
from natsfleet.router.leafnodes.policy import (
    LeafPolicy,
)
from natsfleet.router.leafnodes.registry import LeafRegistry
from natsfleet.router.leafnodes.site_rights import (
    authorize_site,
)
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.engine.limits import payload_limit, subscription_limit
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire.close_reasons import CloseReason


class Reauthorization:
    """Remembers how each inbound leafnode has logged in. `enrolled` has the records of the sites among them."""

    def __init__(
        self,
        core: RouterCore,
        registry: LeafRegistry,
        payload_limits: PayloadLimits,
        enrolled: Mapping[int, SiteRecord],
    ) -> None:
        self._engine = core.engine
        self._logins = core.logins
        self._log = core.log
        self._registry = registry
        self._payload_limits = payload_limits
        self._enrolled = enrolled
        self._authorized: dict[int, Authorized] = {}

    def add(self, cid: int, authorized: Authorized) -> None:
        self._authorized[cid] = authorized

    def remove(self, cid: int) -> None:
        self._authorized.pop(cid, None)

    def apply(self, before: LeafPolicy, policy: LeafPolicy, *, domain: str) -> None:
        """Apply a new policy and disconnect leafnodes whose authorization changed. `domain` is this server's."""
        for peer in self._registry:
            interval_ns = policy.ping_interval_for(websocket=peer.websocket)
            self._engine.set_timeouts(peer.cid, ping_interval_ns=interval_ns, overrides=policy.timeouts)
            if peer.solicited and (account := policy.directory.accounts.get(peer.account)) is not None:
                self._set_limits(peer.cid, effective_limits(account, policy.directory))
        for cid, authorized in tuple(self._authorized.items()):
            if cid in self._enrolled:
                outcome = self._recheck_site(cid, before=before, after=policy, domain=domain)
            else:
                outcome = self._recheck(cid, authorized, before=before.directory, after=policy.directory)
            if not isinstance(outcome, Close) and self._default_account_changed(cid, authorized, policy):
                outcome = Close(err_text=None, close_reason=CloseReason.CLIENT_CLOSED)
            match outcome:
                case Keep():
                    pass
                case ReplacePermissions(authorized=new):
                    self._reauthorize(cid, before=authorized, after=new)
                case Close(err_text=text, close_reason=reason, log_text=log_text):
                    self._disconnect(cid, reason, text, log_text)
                case _:
                    assert_never(outcome)
            if not isinstance(outcome, Close) and (kept := self._registry.find(cid)) is not None:
                # Also after `Keep`, which does not look at the account of an anonymous leafnode.
                current = bind_account(self._authorized[cid], policy)
                self._logins.update_usage_limits(cid, current, started_ns=kept.started_ns)

    def _reauthorize(self, cid: int, *, before: Authorized, after: Authorized) -> None:
        if after.permissions != before.permissions:
            # Permissions are only exchanged during the handshake, so a change requires a reconnect.
            text = "Permissions changed, closing leafnode connection"
            self._disconnect(cid, CloseReason.AUTHENTICATION_EXPIRED, None, text)
            return
        self._authorized[cid] = after
        self._set_limits(cid, after.limits)
        self._logins.schedule_expiry(cid, after)

    def _set_limits(self, cid: int, limits: ConnectionLimits) -> None:
        self._engine.set_limits(
            cid,
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
        )
        self._payload_limits.announce(cid, limits.max_payload_bytes)

    def _recheck(
        self, cid: int, authorized: Authorized, *, before: AuthDirectory, after: AuthDirectory
    ) -> RecheckResult:
        """Reauthorize a connected leafnode against the new directory."""
        user, peer = authorized.user, self._registry.find(cid)
        if user is None or user.credentials is None or peer is None:
            return recheck(authorized, after)
        # Lazy import: only needed in operator mode.
        from natsfleet.router.auth.jwt_recheck import JwtSession, recheck_jwt_user

        session = JwtSession(
            jwt=user.credentials.jwt,
            subject=user.name,
            issuer=user.credentials.issuer,
            account=user.account,
            remote_ip=peer.ip,
            listener=authorized.listener,
            connection_type=authorized.connection_type,
            proxy_key=authorized.proxy_key,
            sentinel_expires_ns=user.credentials.sentinel_expires_ns,
        )
        if user.kind is UserKind.CALLOUT:
            from natsfleet.router.auth.callout.users import recheck_callout_user

            return recheck_callout_user(
                session,
                identity=authorized.identity,
                before=before,
                after=after,
                now_ns=self._logins.wall_ns(),
            )
        return recheck_jwt_user(session, before=before, after=after, now_ns=self._logins.wall_ns())

    def _recheck_site(self, cid: int, *, before: LeafPolicy, after: LeafPolicy, domain: str) -> RecheckResult:
        """A site learns its rights and its template only when it connects."""
        record, old = self._enrolled[cid], self._authorized[cid]
        new = authorize_site(record, after, old.connection_type, domain=domain)
        if new is None or new.account.name != old.account.name:
            return SILENT_CLOSE
        if before.edge != after.edge and build_template(before, record) != build_template(after, record):
            return SILENT_CLOSE
        return Keep() if new == old else ReplacePermissions(authorized=new)

    def _default_account_changed(self, cid: int, authorized: Authorized, policy: LeafPolicy) -> bool:
        """Return whether an anonymous leafnode is bound to an account that is no longer the default."""
        peer = self._registry.find(cid)
        return authorized.user is None and peer is not None and peer.account != policy.default_account

    def _disconnect(self, cid: int, reason: CloseReason, text: str | None, log_text: str) -> None:
        peer = self._registry.find(cid)
        if peer is not None and log_text:
            self._log.error(f"{peer.log_prefix} - {log_text}")
        self._engine.close(cid, reason, text)
