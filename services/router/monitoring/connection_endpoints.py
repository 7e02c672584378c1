"""Endpoints that inspect or act on connections."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from services.router.connections.info_updates import encode_info_update
from services.router.monitoring.pages import connz
from services.router.monitoring.pages.certificates import render_certificates
from services.router.monitoring.pages.subscriptions import render_subscriptions
from services.router.monitoring.pages.user_info import user_info
from services.router.monitoring.sources import MonitoringSources
from services.shared.engine.views import ConnectionView, SubscriptionView
from services.shared.subjects.tokens import overlap
from services.shared.system.requests import DONE, Endpoint, EndpointError, Request
from services.shared.wire.close_reasons import CloseReason

CID_OPTION_TYPES: Final = {"cid": "uint64"}


class ConnectionEndpoints:
    """Implements CONNZ, USER.INFO, KICK and LDM."""

    def __init__(self, sources: MonitoringSources) -> None:
        self._sources = sources

    def table(self) -> Mapping[str, Endpoint]:
        """Return the endpoints by name."""
        return {
            "CONNZ": Endpoint(self._connz, kind="ConnzEventOptions", field_types=connz.OPTION_TYPES, large=True),
            "ACCOUNT.CONNZ": Endpoint(
                self._account_connz, kind="ConnzEventOptions", field_types=connz.OPTION_TYPES, large=True
            ),
            "USER.INFO": Endpoint(self._user_info, reads_body=False),
            "KICK": Endpoint(self._kick, field_types=CID_OPTION_TYPES, needs_body=True),
            "LDM": Endpoint(self._lame_duck, field_types=CID_OPTION_TYPES, needs_body=True),
        }

    def _account_connz(self, request: Request) -> dict[str, Any]:
        return self._connz(Request(options={**request.options, "acc": request.requester.account}))

    def _connz(self, request: Request) -> dict[str, Any]:
        options, sources = request.options, self._sources
        connz.validate_options(options)
        clock = connz.Clock(engine_ns=sources.engine.totals()["now_ns"], wall_ns=sources.wall_ns())
        account = None
        if name := options.get("acc"):
            if name not in sources.connect_handler.config.directory.accounts:
                return connz.unknown_account(options, now_ns=clock.wall_ns)
            account = sources.numbers.number(name)
        if connz.can_page_by_cid(options) and not sources.leafnodes():
            page = self._page_by_cid(options, account)
        else:
            page = connz.select(
                options,
                self._rows(options, account),
                clock=clock,
                account=account,
                matching_subscribers=partial(self._matching_subscribers, options),
            )
        return connz.connz(
            page,
            options,
            server_id=sources.server_id,
            clock=clock,
            subscriptions=self._subscriptions(page, options),
            certificates=self._certificates(page.rows) if options.get("auth") else {},
        )

    def _page_by_cid(self, options: Mapping[str, Any], account: int | None) -> connz.Page:
        """Paginate by connection ID, fetching only the connections on the requested page."""
        views, (offset, limit) = self._sources.engine.views, connz.page_bounds(options)
        cids = sorted(views.client_ids(account))
        rows = [connz.Row(view, self._sources.metadata) for view in views.connections(cids[offset : offset + limit])]
        return connz.Page(rows=rows, total=len(cids), offset=offset, limit=limit)

    def _rows(self, options: Mapping[str, Any], account: int | None) -> list[connz.Row]:
        state = options.get("state", connz.OPEN)
        rows: list[connz.Row] = []
        if state in (connz.OPEN, connz.ALL):
            clients = self._sources.engine.views.connections(self._sources.engine.views.client_ids(account))
            rows += [connz.Row(view, self._sources.metadata) for view in clients]
            if peers := {peer.cid: peer for peer in self._sources.leafnodes()}:
                views = [view for view in self._sources.engine.views.leafnodes() if view.cid in peers]
                rows += [connz.Row(view, lambda view: peers[view.cid].metadata) for view in views]
        if state in (connz.CLOSED, connz.ALL):
            rows += [connz.closed_row(closed) for closed in self._sources.ring]
        return rows

    def _subscriptions(self, page: connz.Page, options: Mapping[str, Any]) -> Mapping[int, Sequence[Any]]:
        """Return the rendered subscriptions of the page's open connections, if requested."""
        cids = [row.view.cid for row in page.rows if row.closed is None]
        if options.get("subscriptions_detail"):
            by_cid: dict[int, list[SubscriptionView]] = {}
            for sub in self._sources.engine.views.subscriptions(cids):
                by_cid.setdefault(sub.cid, []).append(sub)
            return {cid: render_subscriptions(subscriptions, detailed=True) for cid, subscriptions in by_cid.items()}
        return self._sources.engine.views.subjects(cids) if options.get("subscriptions") else {}

    def _certificates(self, rows: Sequence[connz.Row]) -> dict[int, list[dict[str, str]]]:
        """Return the peer certificates of open TLS connections, by connection ID."""
        secure = [row.view.cid for row in rows if row.closed is None and row.metadata.tls_version]
        chains = self._sources.engine.views.peer_certificates(secure)
        return {cid: render_certificates(chain) for cid, chain in zip(secure, chains, strict=True) if chain}

    def _matching_subscribers(self, options: Mapping[str, Any], rows: Sequence[connz.Row]) -> set[int]:
        """Return the IDs of connections with a subscription that overlaps `filter_subject`."""
        filter_subject = options["filter_subject"]
        subscriptions = self._sources.engine.views.subscriptions([row.view.cid for row in rows if row.closed is None])
        for row in rows:
            if row.closed is not None:
                subscriptions += row.closed.subscription_views
        return {sub.cid for sub in subscriptions if overlap(sub.subject.decode(errors="replace"), filter_subject)}

    def _connection(self, cid: int) -> ConnectionView | None:
        views = self._sources.engine.views.connections([cid])
        return views[0] if views else None

    def _user_info(self, request: Request) -> dict[str, Any] | None:
        view = self._connection(request.requester.cid)
        if view is None:
            return None  # already closed
        sources = self._sources
        return user_info(sources.metadata(view), sources.connect_handler.config.directory, now_ns=sources.wall_ns())

    def _kick(self, request: Request) -> object:
        cid = request.options.get("cid", 0)
        if self._connection(cid) is None and cid not in {peer.cid for peer in self._sources.leafnodes()}:
            raise EndpointError("no such client or leafnode id")
        self._sources.engine.close(cid, CloseReason.KICKED)
        return DONE

    def _lame_duck(self, request: Request) -> object:
        cid = request.options.get("cid", 0)
        view = self._connection(cid)
        if view is None:
            raise EndpointError("no such client id")
        info = encode_info_update(
            self._sources.metadata(view), cid=cid, config=self._sources.connect_handler.config, lame_duck=True
        )
        if info is None:
            text = "client does not support Lame Duck Mode or is not ready to receive the notification"
            raise EndpointError(text)
        self._sources.engine.send_info([cid], info)
        return DONE
