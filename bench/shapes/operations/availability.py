"""A restart after a kill, leader changes, and changes of placement."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator
from functools import partial

from bench.shapes.answers import Group, WrongAnswerError, expect
from bench.shapes.nodes import ACCOUNT, SYSTEM_USER, USER
from bench.shapes.operations.operation import Effect, Operation, Trial
from bench.shapes.results import RESTART
from bench.shapes.shapes import CONSUMER, STREAM
from bench.shapes.stream import INFO


def _restart(trial: Trial) -> None:
    """Kill the stream's leader right after a tenth more messages, so that recovery has recent writes to read."""
    nodes, shape = trial.nodes, trial.shape
    leader = trial.stream.wait_replicated().cluster.leader if nodes.replicas > 1 else "n0"
    server = nodes.named(leader)
    number = nodes.deployment.servers.index(server)
    trial.stream.append(shape.tenth)
    server.kill()

    def action() -> None:
        server.start(nodes.timeout_s)
        nodes.deployment.wait_healthy(number, nodes.timeout_s)
        with nodes.connect(node=number) as connection:
            stream = dataclasses.replace(trial.stream, connection=connection)
            expect("last sequence", stream.wait_replicated().state.last_seq, shape.messages + shape.tenth)
            stream.wait_consumers()
            # A server may load its subjects only when it first needs them.
            stream.publish("s.1.0.restarted", {"Nats-Expected-Last-Subject-Sequence": 0})

    trial.once(action)


def _step_down(info: str, call: str, trial: Trial) -> None:
    leader = trial.connection.poll(
        info, lambda answer: answer.cluster.is_complete(trial.stream.replicas)
    ).cluster.leader

    def action() -> None:
        expect("success", trial.connection.call(call).success, True)
        trial.connection.poll(info, lambda answer: answer.cluster.leader not in ("", leader))
        trial.stream.wait_consumers()

    # The consumers of natsfleet share their stream's group.
    trial.once(action, elects=["stream"])


def _step_down_meta(trial: Trial) -> None:
    with trial.nodes.connect(SYSTEM_USER) as system:

        def action() -> None:
            expect("success", system.call("META.LEADER.STEPDOWN").success, True)
            trial.connection.poll("STREAM.NAMES", lambda names: names.total == 1)

        trial.once(action, elects=["meta"])


def _scale(trial: Trial, replicas: int) -> Group:
    trial.stream.update(num_replicas=replicas)
    return trial.connection.poll(INFO, lambda info: info.cluster.is_complete(replicas)).cluster


def _scale_up(trial: Trial) -> None:
    _scale(trial, 1)
    trial.once(lambda: _scale(trial, trial.stream.replicas), elects=["stream"])


def _move_meta_leader(trial: Trial, name: str) -> None:
    """Keep a change of the meta leader out of a removal, whose response it could drop."""
    with trial.nodes.connect(SYSTEM_USER) as system, contextlib.suppress(WrongAnswerError):  # it may lead already
        system.call("META.LEADER.STEPDOWN", {"placement": {"preferred": name}})
    trial.connection.poll("STREAM.NAMES")


def _replace_follower(call: str, field: str, trial: Trial) -> None:
    """Leave one node free, and let it replace the stream's follower."""
    follower = _scale(trial, 2).replicas[0].name
    # A removed node no longer serves its clients.
    stays = next(number for number in range(trial.nodes.replicas) if f"n{number}" != follower)
    if call.startswith("SERVER."):
        _move_meta_leader(trial, f"n{stays}")
    user = USER if call.startswith("STREAM.") else SYSTEM_USER
    with trial.nodes.connect(user, node=stays) as asking, trial.nodes.connect(node=stays) as watching:

        def action() -> None:
            asking.call(call, {field: follower})
            info = watching.poll(INFO, lambda info: info.cluster.is_complete(2) and follower not in info.cluster.hosts)
            expect("messages", info.state.messages, trial.shape.messages)

        trial.once(action, elects=["stream", "meta", "other"] if call.startswith("SERVER.") else ["stream"])


def _cancel_move(call: str, trial: Trial) -> None:
    """Start a move and cancel it at once."""
    group = _scale(trial, 2)
    with trial.nodes.connect(SYSTEM_USER) as system:

        def action() -> None:
            system.call(f"ACCOUNT.STREAM.MOVE.{ACCOUNT}.{STREAM}", {"server": group.replicas[0].name})
            (trial.connection if call.startswith("STREAM.") else system).call(call)
            trial.connection.poll(INFO, lambda info: info.cluster.is_complete(2) and info.cluster.hosts == group.hosts)

        trial.once(action, elects=["stream"])


def list_operations() -> Iterator[Operation]:
    """Yield the operations of this module."""
    yield Operation(RESTART, _restart, Effect.LARGE)
    change = partial(Operation, effect=Effect.NONE, needs_cluster=True)
    stream = partial(_step_down, INFO, f"STREAM.LEADER.STEPDOWN.{STREAM}")
    consumer = partial(
        _step_down, f"CONSUMER.INFO.{STREAM}.{CONSUMER}", f"CONSUMER.LEADER.STEPDOWN.{STREAM}.{CONSUMER}"
    )
    yield change("step-down-stream", stream, endpoints=("STREAM.LEADER.STEPDOWN.*",))
    yield change("step-down-consumer", consumer, endpoints=("CONSUMER.LEADER.STEPDOWN.*.*",))
    yield change("step-down-meta", _step_down_meta, endpoints=("META.LEADER.STEPDOWN",))
    place = partial(Operation, effect=Effect.LARGE, needs_cluster=True)
    yield place("update-replicas", _scale_up)
    for name, pattern, field in (
        ("peer-remove", "STREAM.PEER.REMOVE.*", "peer"),
        ("peer-evacuate", "STREAM.PEER.EVACUATE.*", "peer"),
        ("move", "ACCOUNT.STREAM.MOVE.*.*", "server"),
        ("server-evacuate", "SERVER.EVACUATE", "peer"),
        ("server-remove", "SERVER.REMOVE", "peer"),
    ):
        yield place(name, partial(_replace_follower, _fill_in(pattern), field), endpoints=(pattern,))
    for name, pattern in (
        ("move-cancel", "STREAM.CANCEL_MOVE.*"),
        ("move-cancel-system", "ACCOUNT.STREAM.CANCEL_MOVE.*.*"),
    ):
        yield place(name, partial(_cancel_move, _fill_in(pattern)), endpoints=(pattern,))


def _fill_in(pattern: str) -> str:
    return pattern.replace("*.*", f"{ACCOUNT}.{STREAM}").replace("*", STREAM)
