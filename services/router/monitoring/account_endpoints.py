"""Monitoring endpoints for accounts and subscriptions."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from natsfleet.router.monitoring.pages import accountz, accstatz, connz, subsz
from natsfleet.router.monitoring.pages.accountz import AccountzOptions
from natsfleet.router.monitoring.pages.accstatz import AccountStatzOptions
from natsfleet.router.monitoring.pages.listeners import ActiveConfig
from natsfleet.router.monitoring.pages.subsz import SubszOptions
from natsfleet.router.monitoring.sources import MonitoringSources
from natsfleet.shared.accounts.registry import jetstream_limits_by_account
from natsfleet.shared.config.import_validation import AccountExports
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.imports_exports import ServiceLatency
from natsfleet.shared.engine.views import AccountView, SubscriptionPage
from natsfleet.shared.process.steps import Steps
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.system.requests import Endpoint, EndpointError, EndpointTable, Requester, RequestOptions
from natsfleet.shared.system.server_info import ServerBlock
from natsfleet.shared.wire.times import rfc3339

GLOBAL_ACCOUNT: Final = "$G"
ALL_ACCOUNTS: Final = "PING"
"""The subject token that addresses all accounts."""


class AccountEndpoints:
    """Account endpoints. `config` returns the active configuration and `server` the `server` object for events."""

    def __init__(
        self, sources: MonitoringSources, *, config: Callable[[], ActiveConfig], server: Callable[[], ServerBlock]
    ) -> None:
        self._sources = sources
        self._config = config
        self._server = server

    def table(self) -> EndpointTable:
        """Return the endpoints by name."""
        return {
            "SUBSZ": Endpoint(self._subsz, SubszOptions, large=True),
            "ACCOUNTZ": Endpoint(self._accountz, AccountzOptions, large=True),
            "ACCOUNT.SUBSZ": Endpoint(self._account_subsz, SubszOptions, large=True),
            "ACCOUNT.INFO": Endpoint(self._account_info, RequestOptions),
            "ACCOUNT.STATZ": Endpoint(self._account_statz, AccountStatzOptions),
            "ACCOUNT.CONNS": Endpoint(self._connections_event, RequestOptions, wrapper=""),
        }

    def _detail(self, name: str) -> accountz.AccountInfo:
        views = [view for _, view in self._sources.accounts(name)]
        if not views:
            raise EndpointError(f"Account {name} does not exist")
        config = self._config()
        by_name = {account.name: account for account in config.options.accounts}
        options = by_name.get(name, AccountOptions(name=name))
        if name == GLOBAL_ACCOUNT:
            options = AccountOptions(name=name, mappings=config.options.mappings)
        return accountz.account_detail(
            views[0],
            system_account=config.system_account,
            updated_ns=config.loaded_ns,
            now_ns=self._sources.wall_ns(),
            options=options,
            tracked=dict(_tracked_imports(options, by_name)),
            requests=self._pending_responses(views[0].number),
            leafnodes=self._sources.leafnode_count(name),
            jetstream_enabled=config.options.jetstream is not None
            and jetstream_limits_by_account(config.options).get(name) is not None,
        )

    def _pending_responses(self, number: int) -> list[accountz.ImportInfo]:
        sources = self._sources
        return [
            accountz.pending_response(request, account=sources.numbers.name(request.requester_account))
            for request in sources.engine.pending_requests(number, at_most=accountz.PENDING_RESPONSES_MAX)
        ]

    def _accountz(self, options: AccountzOptions, requester: Requester) -> accountz.Accountz:
        sources = self._sources
        page = accountz.Accountz(
            server_id=sources.server_id, now=rfc3339(sources.wall_ns()), system_account=self._config().system_account
        )
        if name := options.account:
            return replace(page, account_detail=self._detail(name))
        return replace(page, accounts=sources.account_names())

    def _account_info(self, options: RequestOptions, requester: Requester) -> accountz.AccountInfo:
        return self._detail(requester.account)

    def _account_statz(self, options: AccountStatzOptions, requester: Requester) -> Steps[accstatz.AccountStatz | None]:
        """Return statistics for the selected accounts. A single-account request with no results gets no response."""
        requested = frozenset(options.accounts)
        all_accounts = requester.account == ALL_ACCOUNTS

        def is_selected(name: str) -> bool:
            return not requested or name in requested if all_accounts else name == requester.account

        views = yield from self._sources.accounts_in_steps("" if all_accounts else requester.account)
        stats = yield from accstatz.accstatz(
            [(name, view, self._sources.leafnode_count(name)) for name, view in views if is_selected(name)],
            label=self._sources.label,
            server_id=self._sources.server_id,
            now_ns=self._sources.wall_ns(),
            unused=options.include_unused,
        )
        return stats if stats.account_statz or all_accounts else None

    def _connections_event(self, options: RequestOptions, requester: Requester) -> accstatz.AccountStat | None:
        """Return the account's connections event, or None if it has no clients."""
        name = requester.account
        views, leafnodes = [view for _, view in self._sources.accounts(name)], self._sources.leafnode_count(name)
        if not views or not views[0].connections:
            return None
        return accstatz.connections_event(
            views[0],
            name=name,
            label=self._sources.label(name),
            leafnodes=leafnodes,
            event_id=self._sources.unique_id(),
            now_ns=self._sources.wall_ns(),
            server=self._server(),
        )

    def _account_subsz(self, options: SubszOptions, requester: Requester) -> Steps[subsz.Subsz]:
        return self._subsz(replace(options, account=requester.account, subscriptions=True), requester)

    def _subsz(self, options: SubszOptions, requester: Requester) -> Steps[subsz.Subsz]:
        sources = self._sources
        test, name = options.test, options.account
        if test and not is_valid_literal_subject(test):
            raise EndpointError(f"invalid test subject, must be valid publish subject: {test}")
        offset, limit = connz.page_bounds(options)
        accounts: list[AccountView] = [view for _, view in (yield from sources.accounts_in_steps(name))]
        page = SubscriptionPage(0, [])
        if options.subscriptions and accounts:
            page = sources.engine.subscription_page(
                account=accounts[0].number if name else None, test=test.encode() or None, offset=offset, limit=limit
            )
        return subsz.subsz(
            subsz.sum_stats(view.sublist for view in accounts),
            server_id=sources.server_id,
            now_ns=sources.wall_ns(),
            offset=offset,
            limit=limit,
            total=page.total,
            page=page.subscriptions,
            account_name=sources.numbers.name,
        )


def _tracked_imports(
    options: AccountOptions, accounts: Mapping[str, AccountOptions]
) -> Iterator[tuple[tuple[str, str], ServiceLatency]]:
    """Yield the service imports with latency tracking, keyed by exporting account and local subject."""
    exports = AccountExports(accounts)
    for service in options.service_imports:
        export = exports.find_service(service)
        if export is not None and export.latency is not None:
            yield (service.account, service.to), export.latency
