"""No mutation of a valid auth callout reply is wrongly admitted or crashes the server."""

from __future__ import annotations

import time

import pytest

from natsfleet.router.auth.authenticate import authenticate
from natsfleet.router.auth.callout.response import SentRequest, decide_login
from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import ConnectionType, ListenerKind, compile_directory
from natsfleet.router.auth.result import AuthContext, Authorized, Delegate
from natsfleet.shared.engine.rules import compile_permissions
from natsfleet.shared.identity.sealing import Sealer
from tests.conftest import Dial, StartServer
from tests.kit.auth_callout import (
    SERVICE_LOGIN,
    VIOLATION,
    XKEY,
    CalloutRequest,
    CalloutService,
    CurveKey,
    OperatorCallout,
    callout_config,
)
from tests.kit.callout_mutations import Mutator
from tests.kit.config_files import options as load_options
from tests.kit.jwts import Issuer
from tests.kit.monitoring import get
from tests.kit.raw_client import Message, raw_client

MUTATIONS_PER_MODE, LOGINS_PER_MODE = 2500, 100
MODES = pytest.mark.parametrize("mode", ["configuration", "configuration sealed", "operator", "operator sealed"])


def build_setup(mode: str) -> tuple[str, OperatorCallout | None, Mutator]:
    """Return the mode's configuration, its operator if it has one, and a mutator."""
    sealed = mode.endswith("sealed")
    operator = OperatorCallout(sealed=sealed) if mode.startswith("operator") else None
    config = operator.config() if operator else callout_config(callout=f"xkey: {XKEY.public}" if sealed else "")
    return config, operator, Mutator(len(mode), sealed=sealed, operator=operator)


@MODES
def test_mutated_replies_are_decided_safely(mode: str) -> None:
    config, operator, mutator = build_setup(mode)
    directory = compile_directory(load_options(config), synthetic_secret="unusable")
    context = AuthContext(
        listener=ListenerKind.CLIENT, connection_type=ConnectionType.STANDARD, nonce=b"", remote_ip="127.0.0.1"
    )
    options = ConnectOptions(jwt=operator.sentinel if operator else "")
    login = authenticate(connect_options=options, context=context, directory=directory)
    assert isinstance(login, Delegate)
    user, server, xkey = Issuer("user"), Issuer("server"), CurveKey()
    sealer = Sealer(seed=xkey.seed, peer=login.xkey) if login.xkey else None
    sent = SentRequest(login=login, user_nkey=user.public, server_id=server.public, sealer=sealer)
    claims = {"nats": {"user_nkey": user.public, "server_id": {"id": server.public, "xkey": xkey.public}}}
    request = CalloutRequest(message=Message(subject="", sid="", reply="", header=b"", payload=b""), claims=claims)
    admitted = 0
    for _ in range(MUTATIONS_PER_MODE):
        mutation = mutator.mutate(request)
        result = decide_login(mutation.reply, sent, directory=directory, now_ns=time.time_ns())
        if isinstance(result, Authorized):
            assert result.account.name == mutation.account, mutation.description
            admitted += 1
            if result.permissions is not None:
                compile_permissions(result.permissions)
    assert 0 < admitted < MUTATIONS_PER_MODE / 4, "both harmless and harmful mutations must occur"


@MODES
async def test_server_survives_mutated_replies(mode: str, shared_server: StartServer, dial: Dial) -> None:
    config, operator, mutator = build_setup(mode)
    server = shared_server(config, monitoring=True)
    connection = await dial(server)
    connection = await (
        operator.connect(connection, operator.auth) if operator else connection.connect(**SERVICE_LOGIN)
    )
    service = await CalloutService(connection).open()
    for _ in range(LOGINS_PER_MODE):
        async with raw_client(server) as client:
            request = await service.start_login(client, jwt=operator.sentinel if operator else "")
            mutation = mutator.mutate(request)
            await service.reply(request, mutation.reply)
            await client.send(b"PING\r\n")
            if (answer := await client.next_item()) == b"PONG\r\n":
                page = (await get(server, f"/connz?auth=1&cid={client.info['client_id']}")).json()
                assert page["connections"][0].get("account", "$G") == mutation.account, mutation.description
            else:
                assert answer == f"-ERR '{VIOLATION}'\r\n".encode(), mutation.description
    await service.client.ping_pong()
