"""A hub with TLS, and real sites that take its settings."""

from __future__ import annotations

from typing import Any

import trio

from tests.kit.certificates import CertificateAuthority
from tests.kit.deployments import Deployment
from tests.kit.edge_hub import TEMPLATE, EdgeHub
from tests.kit.eventually import eventually
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client

EDGE = f"{TEMPLATE}groups {{ pilot {{}}, shops {{}} }}"


class ManagingHub(EdgeHub):
    """Its edge block has the groups `pilot` and `shops`. Its certificate is valid for 127.0.0.1 and localhost."""

    def __init__(self, fleet: Deployment, *, nodes: int = 1, more: str = "") -> None:
        self._certificate = fleet.authority.issue_server("both-names")
        super().__init__(fleet, nodes=nodes, tls=True, edge=EDGE, more=more)

    def format_config(self, name: str, edge: str) -> str:
        self._tls_block = self.fleet.tls_block(self._certificate)
        return super().format_config(name, edge)

    def start_site(self, name: str, more: str = "") -> None:
        """A site restarts itself with `exec`, so it cannot come from the fork server, and needs a fixed port."""
        listen = f"127.0.0.1:{free_ports(1)[0]}"
        self.fleet.start(name, self.format_site_config(name) + more, listen=listen, wrapper=["env"])

    async def enrol_all(self, groups: dict[str, str], *, more: str = "") -> None:
        """Add and run sites, each in its group, and wait until they have reported their settings."""
        for name, group in groups.items():
            await self.join((await self.add(name, "--group", group))["token"])
            self.start_site(name, more)
        await self.until_rows(groups, state="connected", settings="current")

    async def read_rows(self, node: str = "n1") -> dict[str, dict[str, Any]]:
        return {row["name"]: row for row in (await self.run("list", node=node))["sites"]}

    async def until_rows(self, names: Any, *, node: str = "n1", within_s: float = 60, **fields: object) -> None:
        """Wait until `edge list` shows these fields for each of the sites."""
        rows: dict[str, dict[str, Any]] = {}

        async def have_fields() -> bool:
            rows.update(await self.read_rows(node))
            return all(rows[name][field] == value for name in names for field, value in fields.items())

        await eventually(have_fields, within_s=within_s, error=lambda: AssertionError(f"no {fields} in {rows}"))

    async def roll_out(self, text: str, *flags: object, fails: bool = False) -> dict[str, Any]:
        path = trio.Path(self.fleet.folder / "rollout.conf")
        await path.write_text(text)
        return await self.run("rollout", "start", "--file", path, *flags, fails=fails)

    async def read_max_payload(self, site: str) -> int:
        async with raw_client(self.fleet[site]) as client:
            return int(client.info["max_payload"])

    def add_ca(self) -> CertificateAuthority:
        """Create a CA, add it to the `ca_file`, and reload."""
        (directory := self.fleet.folder / "next-ca").mkdir()
        authority, bundle = CertificateAuthority(directory, name="next"), self.fleet.authority.ca_file
        bundle.write_text(bundle.read_text() + authority.ca_file.read_text())
        self.reload(EDGE)
        return authority

    def replace_ca_and_certificate(self) -> None:
        """Put a new CA in place of the `ca_file`'s, and reload with a certificate of that CA."""
        (directory := self.fleet.folder / "next-ca").mkdir()
        authority = CertificateAuthority(directory, name="next")
        self.fleet.authority.ca_file.write_text(authority.ca_file.read_text())
        self._certificate = authority.issue_server()
        self.reload(EDGE)

    def restart_with_certificate(self, authority: CertificateAuthority, **names: Any) -> None:
        self._certificate = authority.issue("renewed", subject=[("CN", "hub")], **names)
        self.restart()

    def restart(self) -> None:
        for name in self.names:
            self.fleet.start(name, self.format_config(name, EDGE), monitoring=True)

    async def until_trusted(self, *, lacking: list[str]) -> dict[str, Any]:
        """Wait until exactly these sites lack the new CA, and return what `edge trust` says."""

        async def has_spread() -> bool:
            stderr = (await self.run("list"))["stderr"]
            return f"not yet trusted by {', '.join(lacking)}." in stderr if lacking else "not yet" not in stderr

        await eventually(has_spread, within_s=60)
        return await self.run("trust", fails=bool(lacking))
