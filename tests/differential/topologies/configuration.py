"""Turns a topology into configuration files, JWTs and credentials."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

from tests.differential.topologies.model import ACCOUNTS, Cluster, Cut, Import, Permissions, Remote, Rules, Topology
from tests.kit import jwts

OPERATOR, USER = jwts.Issuer("operator"), jwts.Issuer("user")
KEYS = {account: jwts.Issuer("account") for account in (*ACCOUNTS, "SYS")}
EXPORTS = (("stream", "x.>"), ("stream", "y.>"), ("service", "s.a"))


class Configuration:
    """`port(server, listener)` allocates ports. A listener that will be cut is reached through its `proxy` port."""

    def __init__(self, topology: Topology, folder: Path, port: Callable[[str, str], int]) -> None:
        self._topology = topology
        self._folder = folder
        self._port = port
        self.account_jwts = {
            KEYS[name].public: _account_jwt(name, topology.rules) for name in KEYS if topology.resolver
        }

    def login(self, cluster: Cluster, user: str, account: str, permissions: Permissions) -> dict[str, str]:
        """Return the credentials for CONNECT."""
        if cluster.hub or not self._topology.resolver:
            return {"user": user, "pass": "secret"}
        return {"jwt": jwts.user_jwt(USER, KEYS[account], bearer_token=True, **_permissions(permissions))}

    def text(self, cluster: Cluster, index: int) -> str:
        topology, server = self._topology, cluster.server(index)
        config = {"server_name": server}
        for listener in topology.listeners(cluster):
            listen = f"127.0.0.1:{self._port(server, listener)}"
            config[listener] = {"listen": listen, "advertise": self._address(cluster, index, listener)}
        if "cluster" in config:
            routes = [f"nats://{self._address(cluster, earlier, 'cluster')}" for earlier in range(index)]
            config["cluster"] |= {"name": cluster.name, "routes": routes}
        if "gateway" in config:
            others = [
                {"name": each.name, "url": f"nats://{self._address(each, 0, 'gateway')}"}
                for each in topology.supercluster
            ]
            config["gateway"] |= {"name": cluster.name, "gateways": others}
        if cluster.hub:
            remotes = [self._remote(cluster, index, remote) for remote in cluster.remotes]
            config.setdefault("leafnodes", {}).update(remotes=remotes, reconnect="100ms")
        config |= self._accounts(cluster) if cluster.hub or not topology.resolver else self._operator(server)
        return "".join(f"{key}: {json.dumps(value)}\n" for key, value in config.items())

    def _address(self, cluster: Cluster, index: int, listener: str) -> str:
        is_cut = self._topology.cut == Cut(cluster.name, listener)
        return f"127.0.0.1:{self._port(cluster.server(index), 'proxy' if is_cut else listener)}"

    def _remote(self, cluster: Cluster, index: int, remote: Remote) -> dict:
        hub, user = self._topology.cluster(cluster.hub), cluster.name + remote.hub_account
        address = self._address(hub, index + remote.offset, "leafnodes")
        entry = {
            "account": remote.account,
            "deny_imports": remote.deny_imports,
            "deny_exports": remote.deny_exports,
            "ignore_discovered_servers": True,
        }
        login = self.login(hub, user, remote.hub_account, remote.permissions)
        if "jwt" not in login:
            return entry | {"url": f"nats://{user}:secret@{address}"}
        path = self._folder / f"{user}{index}.creds"
        path.write_text(jwts.format_creds_file(USER, login["jwt"]))
        return entry | {"url": f"nats://{address}", "credentials": str(path)}

    def _accounts(self, cluster: Cluster) -> dict:
        topology = self._topology
        rules = cluster.rules if cluster.hub else topology.rules
        users = [
            ("sys", "SYS", Permissions()),
            *((each.name, each.account, each.permissions) for each in topology.clients),
        ]
        for leaf in topology.leaves_of(cluster):
            users += [(leaf.name + each.hub_account, each.hub_account, each.permissions) for each in leaf.remotes]
        accounts = {
            account: {
                "exports": [{kind: subject} | _streamed(kind) for kind, subject in EXPORTS],
                "imports": [
                    {each.kind: {"account": each.exporter, "subject": each.subject}} | _renamed(each, "to")
                    for each in rules.imports
                    if each.importer == account
                ],
                "mappings": {each.source: each.destination for each in rules.mappings if each.account == account},
            }
            for account in ACCOUNTS
        } | {"SYS": {}}
        for user, account, permissions in users:
            limits = {"permissions": granted} if (granted := _permissions(permissions)) else {}
            accounts[account].setdefault("users", []).append({"user": user, "password": "secret", **limits})
        return {"accounts": accounts, "system_account": "SYS"}

    def _operator(self, server: str) -> dict:
        """Only the memory resolver has the accounts loaded. Cache resolvers get them from the first server."""
        resolver, system = self._topology.resolver, KEYS["SYS"].public
        config = {"operator": jwts.operator_jwt(OPERATOR, system_account=system), "system_account": system}
        if resolver == "memory":
            return config | {"resolver": "MEMORY", "resolver_preload": self.account_jwts}
        if resolver == "url":
            return config | {"resolver": f"URL(http://127.0.0.1:{self._port('', 'accounts')}/)"}
        is_full = resolver == "full" or server == self._topology.clusters[0].server(0)
        directory = self._folder / server
        directory.mkdir()
        for key in self.account_jwts if is_full else [system]:
            (directory / f"{key}.jwt").write_text(self.account_jwts[key])
        return config | {"resolver": {"type": "full" if is_full else "cache", "dir": str(directory)}}


def _account_jwt(account: str, rules: Rules) -> str:
    return jwts.account_jwt(
        KEYS[account],
        OPERATOR,
        name=account,
        exports=[{"type": kind, "subject": subject} | _streamed(kind) for kind, subject in EXPORTS],
        imports=[
            {"type": each.kind, "account": KEYS[each.exporter].public, "subject": each.subject}
            | _renamed(each, "local_subject")
            for each in rules.imports
            if each.importer == account
        ],
        mappings={each.source: [{"subject": each.destination}] for each in rules.mappings if each.account == account},
    )


def _streamed(kind: str) -> dict[str, str]:
    """With a single response, a race would decide whose reply arrives."""
    return {"response_type": "Stream"} if kind == "service" else {}


def _renamed(imported: Import, key: str) -> dict[str, str]:
    return {} if imported.local_subject == imported.subject else {key: imported.local_subject}


def _permissions(permissions: Permissions) -> dict:
    directions = {
        "pub": {"allow": permissions.publish_allow, "deny": permissions.publish_deny},
        "sub": {"allow": permissions.subscribe_allow, "deny": permissions.subscribe_deny},
    }
    return {
        direction: {rule: subjects for rule, subjects in lists.items() if subjects}
        for direction, lists in directions.items()
        if any(lists.values())
    }
