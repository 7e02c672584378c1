"""Who, besides its enrolled sites, can log in at the leafnode port of a hub."""

from __future__ import annotations

import pytest

from tests.kit.deployments import Deployment
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.ports import free_ports

ACCOUNTS = """
accounts { APP { users: [
    { user: till, password: till }
    { user: branch, password: branch, allowed_connection_types: [LEAFNODE] }
] } }
no_auth_user: till
"""
LOGINS = {
    "anonymous": {},
    "token": {"auth_token": "secret"},
    **{name: {"user": name, "pass": name} for name in ("till", "branch", "own")},
}


@pytest.mark.parametrize(
    ("clients", "leafnodes", "admitted"),
    [
        ("", "", []),
        ("fleet { client_token: secret }", "", []),
        (ACCOUNTS, "", ["branch"]),
        ("", "authorization { user: own, password: own }", ["own"]),
    ],
    ids=["open", "token", "accounts", "own user"],
)
async def test_port_admits_only_users_that_are_meant_for_leafnodes(
    fleet: Deployment, clients: str, leafnodes: str, admitted: list[str]
) -> None:
    listener = f'leafnodes {{ listen: "127.0.0.1:{free_ports(1)[0]}"\n{leafnodes} }}'
    fleet.start("hub", f"{fleet.jetstream('hub')}{clients}\n{listener}\nfleet {{ edge {{}} }}")
    found = list[str]()
    for name, login in LOGINS.items():
        async with leaf_peer(fleet["hub"]) as peer:
            await peer.send_connect(**login)
            if b"Authorization Violation" not in await peer.line():
                found.append(name)
    assert found == admitted
