"""Each JWT claim has the same effect on both servers."""

from __future__ import annotations

from functools import cache

import pytest

from tests.conformance.auth.claims.probes import Session
from tests.conformance.auth.claims.table import ROWS
from tests.conformance.auth.claims.tenant import Tenant
from tests.conftest import Dial, StartServer
from tests.kit.servers import ServerKind, running_server


@cache
def tenants() -> dict[str, Tenant]:
    return {name: Tenant(row) for name, row in ROWS.items()}


def needs_own_server(tenant: Tenant) -> bool:
    return bool(tenant.row.operator or tenant.row.config)


@cache
def shared_config() -> str:
    shared = [tenant for tenant in tenants().values() if not needs_own_server(tenant)]
    return shared[0].config({key: jwt for tenant in shared for key, jwt in tenant.account_jwts().items()})


@pytest.mark.parametrize("name", ROWS)
async def test_claim(name: str, server_kind: ServerKind, shared_server: StartServer, dial: Dial) -> None:
    tenant = tenants()[name]
    expected = tenant.row.expected if isinstance(tenant.row.expected, bytes) else tenant.fill(tenant.row.expected)
    if needs_own_server(tenant):
        async with running_server(server_kind, config=tenant.config(tenant.account_jwts())) as server:
            assert await tenant.row.probe(Session(server, dial, tenant)) == expected
    else:
        assert await tenant.row.probe(Session(shared_server(shared_config()), dial, tenant)) == expected
