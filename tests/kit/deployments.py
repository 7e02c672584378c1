"""Groups of servers that start together, and configuration for a secured cluster."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any

import bcrypt

from tests.kit.certificates import Certificate, CertificateAuthority
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind

ROUTE_PASSWORD = "route-password"
ROUTE_HASH = bcrypt.hashpw(ROUTE_PASSWORD.encode(), bcrypt.gensalt(4, prefix=b"2a")).decode()


class Deployment:
    """Named servers whose stores survive a restart."""

    def __init__(self, kind: ServerKind, folder: Path) -> None:
        self.kind = kind
        self.folder = folder
        self.servers: dict[str, Server] = {}
        self.extend_config: Callable[[str], str] = lambda config: config
        """Applies to the configuration of each server that `start` starts."""
        self._options: dict[str, dict[str, Any]] = {}

    @cached_property
    def authority(self) -> CertificateAuthority:
        """The issuer of the servers' certificates. It writes to the folder, so it is created on first use."""
        return CertificateAuthority(self.folder)

    def __getitem__(self, name: str) -> Server:
        """Wait until the named server is ready and return it."""
        self.servers[name].wait_ready()
        return self.servers[name]

    def start(self, name: str, config: str, **options: Any) -> None:
        """Start a server without waiting for it to be ready."""
        self._options[name] = {"config": f"server_name: {name}\n{self.extend_config(config)}", **options}
        self.restart(name)

    def start_roles(self, roles: Iterable[str], config: str) -> None:
        """Start each role as a separate command, all with the same configuration."""
        listen = f"127.0.0.1:{free_ports(1)[0]}"
        for role in roles:
            self._options[role] = {"config": self.extend_config(config), "listen": listen, "subcommand": role}
            self.restart(role)

    def restart(self, name: str) -> None:
        """Kill the server if it is running, and start it again."""
        self.kill(name)
        self.servers[name] = Server(self.kind, **self._options[name])

    def reload(self, name: str, config: str) -> None:
        """Replace the configuration file and send SIGHUP."""
        self.servers[name].write_config(config)
        self.servers[name].signal(signal.SIGHUP)

    def kill(self, name: str) -> None:
        """Kill all of the server's processes."""
        if (server := self.servers.pop(name, None)) is not None:
            server.crash()

    def host(self, name: str) -> str:
        """Return the host by which other servers know this one."""
        return "127.0.0.1"

    def addresses(self, *names: str) -> dict[str, str]:
        """Return a new `host:port` for each server."""
        return {name: f"{self.host(name)}:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}

    def listen(self, address: str) -> str:
        """Return the option with which a listener is reachable at one of the `addresses`."""
        return f'listen: "{address}"'

    def jetstream(self, name: str, more: str = "") -> str:
        """Return a `jetstream` block with this server's store directory."""
        return f'jetstream {{ store_dir: "{self.folder / name}"\n{more} }}\n'

    def tls(self, name: str, *, host: str = "127.0.0.1") -> str:
        """Return a `tls` block with a new certificate that is valid only for `host`."""
        return self.tls_block(self.authority.issue(name, subject=[("CN", name)], ip=[host]))

    def tls_block(self, certificate: Certificate) -> str:
        files = (
            f'cert_file: "{certificate.cert_file}", key_file: "{certificate.key_file}", ca_file: '
            f'"{self.authority.ca_file}"'
        )
        return f"tls {{ {files}, timeout: 10 }}"

    def secured_cluster(self, name: str, *, cluster: str, listen: str, routes: Iterable[str]) -> str:
        """Return a `cluster` block with a per-node certificate, a hashed password and permissions."""
        urls = ", ".join(f'"tls://route:{ROUTE_PASSWORD}@{address}"' for address in routes)
        return f"""cluster {{
            name: {cluster}, {self.listen(listen)}, routes: [{urls}]
            authorization {{ user: route, password: "{ROUTE_HASH}", timeout: 10 }}
            permissions {{ import {{ deny: "private.>" }}, export {{ deny: "private.>" }} }}
            {self.tls(name, host=listen.partition(":")[0])}
        }}
        """

    def close(self) -> None:
        """Print the servers' logs and kill them."""
        print(self.logs())
        for server in self.servers.values():
            server.discard()

    def logs(self) -> str:
        """Return the tail of every server's log."""
        return "\n".join(f"--- {name}\n{server.log_text()[-3000:]}" for name, server in self.servers.items())


@contextmanager
def deployment(kind: ServerKind, folder: Path) -> Iterator[Deployment]:
    """Yield an empty deployment. On exit, print its logs and kill its servers."""
    instance = Deployment(kind, folder)
    try:
        yield instance
    finally:
        instance.close()
