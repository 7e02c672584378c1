"""Endpoints that explain permission decisions and message routing."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from natsfleet.router.monitoring.explain import delivery as explain_delivery
from natsfleet.router.monitoring.explain.permission import PermissionQuery, evaluate, find_user, summarize
from natsfleet.router.monitoring.sources import MonitoringSources
from natsfleet.shared.engine.views import PublishOutcome
from natsfleet.shared.subjects.tokens import is_valid_literal_subject, is_valid_subject
from natsfleet.shared.system.requests import Endpoint, EndpointError, EndpointTable, Requester, RequestOptions

GLOBAL_ACCOUNT = "$G"


class PermissionOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "WhyPermissionOptions"

    user: str = ""
    subject: str = ""
    op: str = ""
    queue: str = ""


class DeliveryOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "WhyDeliveryOptions"

    account: str = ""
    subject: str = ""
    arrived: bool = False


class ExplainEndpoints:
    """Implements WHYPERMISSION and WHYDELIVERY."""

    def __init__(self, sources: MonitoringSources) -> None:
        self._sources = sources

    def table(self) -> EndpointTable:
        """Return the endpoints by name."""
        return {
            "WHYPERMISSION": Endpoint(self._permission, PermissionOptions),
            "WHYDELIVERY": Endpoint(self._delivery, DeliveryOptions),
        }

    def _permission(self, options: PermissionOptions, requester: Requester) -> dict[str, Any]:
        """Evaluate each subject that the account's mappings can produce, since permissions apply after mapping."""
        name, subject, op = options.user, options.subject, options.op
        if op not in ("pub", "sub"):
            raise EndpointError(f'op must be "pub" or "sub", got "{op}"')
        is_subject = is_valid_literal_subject if op == "pub" else is_valid_subject
        if not is_subject(subject):
            raise EndpointError(f'subject "{subject}" is not valid for op {op}')
        directory = self._sources.connect_handler.config.directory
        user = find_user(directory, name)
        if user is None and (name or directory.auth_required):
            raise EndpointError(f'there is no user "{name}"' if name else "authentication is required: specify a user")
        account = GLOBAL_ACCOUNT if user is None else user.account
        subjects = [subject]
        if op == "pub":
            mapped = [prediction.subject for prediction in self._predict(account, subject)]
            subjects = [candidate.decode(errors="replace") for candidate in mapped if candidate is not None]
        permissions, is_system = None if user is None else user.permissions, account == directory.system_account
        decisions = []
        for candidate in subjects:
            query = PermissionQuery(publish=op == "pub", subject=candidate, queue=options.queue)
            decisions.append((candidate, evaluate(permissions, query, is_system=is_system)))
        principal = f"User {name}" if name else "An anonymous client"
        summary = summarize(f"{principal} of account {account}", subject, decisions, publish=op == "pub")
        return {
            "user": name,
            "account": account,
            "op": op,
            "subject": subject,
            "allowed": all(decision.allowed for _, decision in decisions),
            "sentence": summary,
            "cases": [
                {"subject": candidate, "allowed": decision.allowed, "rule": decision.rule}
                for candidate, decision in decisions
            ],
        }

    def _delivery(self, options: DeliveryOptions, requester: Requester) -> dict[str, Any]:
        subject, arrived = options.subject, options.arrived
        account = options.account or GLOBAL_ACCOUNT
        if not is_valid_literal_subject(subject):
            raise EndpointError(f'subject "{subject}" is not a valid publish subject')
        if account not in self._sources.connect_handler.config.directory.accounts:
            raise EndpointError(f"Account {account} does not exist")
        numbers, engine = self._sources.numbers, self._sources.engine
        names = explain_delivery.NameLookup(
            account=numbers.name, connection=self._connection_lookup(), sibling_links=self._sources.sibling_links()
        )
        cases = explain_delivery.build_cases(
            self._predict(account, subject, arrived=arrived),
            names,
            predict=lambda number, text: engine.explain_routing(number, text, from_route=False),
        )
        text = explain_delivery.summarize(subject, account, cases)
        return {"account": account, "subject": subject, "sentence": text, "cases": cases}

    def _predict(self, account: str, subject: str, *, arrived: bool = False) -> list[PublishOutcome]:
        return self._sources.engine.explain_routing(self._sources.numbers.number(account), subject, from_route=arrived)

    def _connection_lookup(self) -> Callable[[int], Mapping[str, Any]]:
        """Return a function that describes a connection by ID. Client metadata is decoded on demand."""
        sources = self._sources
        servers: dict[int, dict[str, Any]] = {}
        for peer in sources.peers():
            name = peer.info.server_name or peer.info.server_id
            servers[peer.cid] = {"server": name, "server_id": peer.info.server_id}
        for leaf in sources.leafnodes():
            servers[leaf.cid] = {"server": leaf.remote_name, "hub": leaf.spoke}
        clusters = sources.clusters()
        clients = {view.cid: view for view in sources.engine.connections()}

        def describe(cid: int) -> Mapping[str, Any]:
            if cid in clients:
                metadata = sources.metadata(clients[cid])
                fields = {"name": metadata.name, "user": metadata.user, "ip": metadata.ip, "port": metadata.port}
                return {key: value for key, value in fields.items() if value}
            gateway = clusters.get_connection(cid) if clusters is not None else None
            if gateway is not None:
                return {"cluster": gateway.name, "server": gateway.info.server_name}
            return servers.get(cid, {})

        return describe
