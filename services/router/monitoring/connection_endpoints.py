"""Endpoints that inspect or act on connections."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from natsfleet.router.connections.info_updates import encode_info_update
from natsfleet.router.monitoring.pages import connz
from natsfleet.router.monitoring.pages.certificates import CertificateInfo, render_certificates
from natsfleet.router.monitoring.pages.connz import ConnzOptions, Row
from natsfleet.router.monitoring.pages.subsz import SubscriptionLists, render_subscriptions
from natsfleet.router.monitoring.pages.user_info import UserInfo, user_info
from natsfleet.router.monitoring.sources import MonitoringSources
from natsfleet.shared.engine.views import ConnectionView, SubscriptionView
from natsfleet.shared.process.steps import Steps, convert_in_steps, map_in_steps
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.system.reports import Rates
from natsfleet.shared.system.requests import DONE, Endpoint, EndpointError, EndpointTable, Requester, RequestOptions
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.go_json.fields import Uint64
from natsfleet.shared.wire.times import SECOND_NS

INTERVAL_MIN_NS: Final = SECOND_NS
INTERVAL_MAX_NS: Final = 60 * SECOND_NS
SUBSCRIPTIONS_PER_STEP: Final = 4096


class _Reading(NamedTuple):
    """`counters` follow the fields of `Rates`."""

    time_ns: int
    counters: tuple[int, ...]
    rates: Rates | None


class RateMeter:
    """Keeps the last reading of each connection that a request has covered."""

    def __init__(self) -> None:
        self._readings: dict[int, _Reading] = {}
        self._pruned_ns = 0

    def measure(self, rows: Sequence[Row], now_ns: int) -> Sequence[Row]:
        """Return the rows, each with its rates since its last reading. A connection's first reading gives none."""
        if abs(now_ns - self._pruned_ns) > INTERVAL_MAX_NS:
            self._pruned_ns, oldest_ns = now_ns, now_ns - INTERVAL_MAX_NS
            self._readings = {cid: each for cid, each in self._readings.items() if each.time_ns > oldest_ns}
        for row in rows:
            view, last = row.view, self._readings.get(row.view.cid)
            elapsed_ns = now_ns - last.time_ns if last else -1
            if last and 0 <= elapsed_ns < INTERVAL_MIN_NS:
                row.rates = last.rates
                continue
            traffic = view.traffic
            counters = traffic.in_msgs, traffic.out_msgs, traffic.in_bytes, traffic.out_bytes, view.pending_bytes
            if last and 0 < elapsed_ns <= INTERVAL_MAX_NS:
                changes = zip(counters, last.counters, strict=True)
                row.rates = Rates(*((now - before) * SECOND_NS / elapsed_ns for now, before in changes))
            self._readings[view.cid] = _Reading(now_ns, counters, row.rates)
        return rows


class CidOptions(RequestOptions, frozen=True, kw_only=True):
    cid: Uint64 = 0


class ConnectionEndpoints:
    """Implements CONNZ, USER.INFO, KICK and LDM."""

    def __init__(self, sources: MonitoringSources) -> None:
        self._sources = sources
        self._meter = RateMeter()

    def table(self) -> EndpointTable:
        """Return the endpoints by name."""
        return {
            "CONNZ": Endpoint(self._connz, ConnzOptions, large=True),
            "ACCOUNT.CONNZ": Endpoint(self._account_connz, ConnzOptions, large=True),
            "USER.INFO": Endpoint(self._user_info, RequestOptions, reads_body=False),
            "KICK": Endpoint(self._kick, CidOptions, needs_body=True),
            "LDM": Endpoint(self._lame_duck, CidOptions, needs_body=True),
        }

    def _account_connz(self, options: ConnzOptions, requester: Requester) -> Steps[connz.Connz]:
        return self._connz(replace(options, acc=requester.account), requester)

    def _connz(self, options: ConnzOptions, requester: Requester) -> Steps[connz.Connz]:
        sources = self._sources
        connz.validate_options(options)
        clock = connz.Clock(engine_ns=sources.engine.now_ns(), wall_ns=sources.wall_ns())
        account = None
        if name := options.acc:
            if name not in sources.connect_handler.config.directory.accounts:
                return connz.unknown_account(options, now_ns=clock.wall_ns)
            account = sources.numbers.number(name)
        if connz.can_page_by_cid(options) and (options.only_clients or not sources.leafnodes()):
            page = self._page_by_cid(options, account)
            if options.rates:
                self._meter.measure(page.rows, clock.wall_ns)
        else:
            rows = yield from self._rows(options, account)
            clock = connz.Clock(engine_ns=sources.engine.now_ns(), wall_ns=sources.wall_ns())
            if options.rates:
                yield from convert_in_steps(lambda some: self._meter.measure(some, clock.wall_ns), rows)
            page = yield from connz.select(
                options,
                rows,
                clock=clock,
                account=account,
                matching_subscribers=partial(self._matching_subscribers, options),
            )
        subscriptions = yield from self._subscriptions(page, options)
        return connz.connz(
            page,
            options,
            server_id=sources.server_id,
            clock=clock,
            subscriptions=subscriptions,
            certificates=self._certificates(page.rows) if options.auth else {},
        )

    def _page_by_cid(self, options: ConnzOptions, account: int | None) -> connz.Page:
        """Paginate by connection ID, fetching only the connections on the requested page."""
        engine, (offset, limit) = self._sources.engine, connz.page_bounds(options)
        cids = sorted(engine.client_ids(account))
        return connz.Page(
            rows=self._open_rows(cids[offset : offset + limit]), total=len(cids), offset=offset, limit=limit
        )

    def _open_rows(self, cids: Sequence[int]) -> list[connz.Row]:
        return [connz.Row(view, self._sources.metadata) for view in self._sources.engine.connections(cids)]

    def _rows(self, options: ConnzOptions, account: int | None) -> Steps[list[connz.Row]]:
        state = options.state
        rows: list[connz.Row] = []
        # A connection that closes between two steps must not be listed as both open and closed.
        closed_before = list(self._sources.ring) if state in (connz.CLOSED, connz.ALL) else []
        publishers = None
        if options.publishes_to and account is not None:
            publishers = self._sources.engine.watch_publishers(account, options.publishes_to)
        if state in (connz.OPEN, connz.ALL):
            cids = self._sources.engine.client_ids(account) if publishers is None else list(publishers)
            if options.cid and options.only_clients:
                cids = [cid for cid in cids if cid == options.cid]
            rows += yield from convert_in_steps(self._open_rows, cids)
            if not options.only_clients and (peers := {peer.cid: peer for peer in self._sources.leafnodes()}):
                views = [view for view in self._sources.engine.leafnodes() if view.cid in peers]
                rows += [connz.Row(view, lambda view: peers[view.cid].metadata) for view in views]
        rows += yield from map_in_steps(connz.closed_row, closed_before)
        if publishers is None:
            return rows
        for row in rows:
            row.published = publishers.get(row.view.cid, "")
        return [row for row in rows if row.published]

    def _subscriptions(self, page: connz.Page, options: ConnzOptions) -> Steps[Mapping[int, SubscriptionLists]]:
        """Return the rendered subscriptions of the page's open connections, if requested."""
        rendered: dict[int, SubscriptionLists] = {}
        if not (options.subscriptions or options.subscriptions_detail):
            return rendered
        cids: list[int] = []
        count = 0
        for view in (row.view for row in page.rows if row.closed is None):
            if cids and count + view.subscriptions > SUBSCRIPTIONS_PER_STEP:
                rendered |= self._render_subscriptions(cids, options)
                cids, count = [], 0
                yield
            cids.append(view.cid)
            count += view.subscriptions
        rendered |= self._render_subscriptions(cids, options)
        return rendered

    def _render_subscriptions(self, cids: list[int], options: ConnzOptions) -> dict[int, SubscriptionLists]:
        if options.subscriptions_detail:
            by_cid: dict[int, list[SubscriptionView]] = {}
            for sub in self._sources.engine.subscriptions(cids):
                by_cid.setdefault(sub.cid, []).append(sub)
            return {cid: render_subscriptions(subscriptions, detailed=True) for cid, subscriptions in by_cid.items()}
        return {cid: SubscriptionLists(each) for cid, each in self._sources.engine.subjects(cids).items()}

    def _certificates(self, rows: Sequence[connz.Row]) -> dict[int, list[CertificateInfo]]:
        """Return the peer certificates of open TLS connections, by connection ID."""
        secure = [row.view.cid for row in rows if row.closed is None and row.metadata.tls_version]
        chains = self._sources.engine.peer_certificates(secure)
        return {cid: render_certificates(chain) for cid, chain in zip(secure, chains, strict=True) if chain}

    def _matching_subscribers(self, options: ConnzOptions, rows: Sequence[connz.Row]) -> set[int]:
        """Return the IDs of connections with a subscription that overlaps `filter_subject`."""
        filter_subject = options.filter_subject
        closed = [sub for row in rows if row.closed is not None for sub in row.closed.subscriptions]
        cids = {sub.cid for sub in closed if overlap(sub.subject.decode(errors="replace"), filter_subject)}
        open_cids = [row.view.cid for row in rows if row.closed is None]
        return cids.union(
            self._sources.engine.overlapping_subscribers(open_cids, filter_subject.encode(errors="replace"))
        )

    def _connection(self, cid: int) -> ConnectionView | None:
        views = self._sources.engine.connections([cid])
        return views[0] if views else None

    def _user_info(self, options: RequestOptions, requester: Requester) -> UserInfo | None:
        view = self._connection(requester.cid)
        if view is None:
            return None  # already closed
        sources = self._sources
        return user_info(sources.metadata(view), sources.connect_handler.config.directory, now_ns=sources.wall_ns())

    def _kick(self, options: CidOptions, requester: Requester) -> object:
        cid = options.cid
        if self._connection(cid) is None and cid not in {peer.cid for peer in self._sources.leafnodes()}:
            raise EndpointError("no such client or leafnode id")
        self._sources.engine.close(cid, CloseReason.KICKED)
        return DONE

    def _lame_duck(self, options: CidOptions, requester: Requester) -> object:
        cid = options.cid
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
