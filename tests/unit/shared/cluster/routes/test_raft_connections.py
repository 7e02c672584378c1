"""Which Raft connection a router keeps, and when it dials."""

import select
import socket
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from natsfleet.shared.cluster.links.dial import RETRY_MAX_S
from natsfleet.shared.cluster.routes.handshake import RaftAgreed
from natsfleet.shared.cluster.routes.pool_connector import PoolConnector
from natsfleet.shared.cluster.routes.raft_connections import RaftConnections
from natsfleet.shared.net.raft_handover import receive_connection
from tests.kit.eventually import eventually


def build_connections(server_id, warnings):
    route = SimpleNamespace(info=SimpleNamespace(server_name="peer", accepts_raft=True), compression="off")
    mesh = SimpleNamespace(server_id=server_id, control_route=lambda _: route)
    return RaftConnections(mesh, PoolConnector(mesh), SimpleNamespace(debug=lambda _: None, warn=warnings.append))


def add_offer(connections, stack):
    """Return the JetStream role's end of a new spare link."""
    ours, theirs = map(stack.enter_context, socket.socketpair())
    connections.add_offer(ours.detach())
    theirs.setblocking(False)
    return theirs


def is_open(offer):
    try:
        return bool(offer.recv(1))
    except BlockingIOError:
        return True


@pytest.mark.parametrize(
    ("server_id", "dialed", "kept"),
    [
        ("A", (True, False), [0]),
        ("A", (False, True), [1]),
        ("Z", (True, False), [1]),
        ("Z", (False, True), [0]),
        ("A", (False, False), [1]),
        ("Z", (False, False), [1]),
    ],
)
async def test_both_servers_keep_the_same_one_of_two_connections(server_id, dialed, kept):
    connections, offers = build_connections(server_id, []), {}
    with ExitStack() as stack:
        async with trio.open_nursery() as connections.nursery:
            for number, was_dialed in enumerate(dialed):
                offer, connection = add_offer(connections, stack), stack.enter_context(socket.socket())
                stream = SimpleNamespace(tls=None, detach=lambda _, taken=connection: (taken.detach(), None))
                agreed = RaftAgreed(server_id="M", rest=b"")
                connections.hand_over(SimpleNamespace(stream=stream), agreed, was_dialed=was_dialed)
                if select.select([offer], [], [], 0)[0]:
                    receive_connection(offer).connection.close()
                    offers[number] = offer
            await trio.testing.wait_all_tasks_blocked()
            found = [number for number, offer in offers.items() if is_open(offer)]
            connections.close_all()
        add_offer(connections, stack)
        connections._offer.close()
    assert found == kept


async def test_failing_dials_warn_once_and_a_reload_ends_their_backoff(autojump_clock):
    dials, warnings = [], []
    connections = build_connections("A", warnings)

    async def dial():
        dials.append(trio.current_time())
        return "refused"

    with ExitStack() as stack:
        add_offer(connections, stack)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connections.maintain, "M", dial)
            await eventually(lambda: len(dials) == 8, within_s=120)
            connections.close_all()
            await eventually(lambda: len(dials) > 8, within_s=3)
            nursery.cancel_scope.cancel()
        connections._offer.close()
    assert dials[7] - dials[6] >= RETRY_MAX_S
    assert warnings == ["The routers relay Raft packets for peer: refused"]
