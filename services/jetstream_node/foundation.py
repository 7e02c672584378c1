"""What the role stands on: an engine without clients, and the stream thread beside it."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec import Struct

from services.jetstream_node.file_keys import FileKeys, LockedError
from services.jetstream_node.key_files import read_keys
from services.jetstream_node.meta.list_loop import read_list
from services.jetstream_node.nodes.meta_identity import new_meta_id
from services.jetstream_node.nodes.node_file import NodeFile
from services.jetstream_node.store_directory import check_foreign_streams, hold_store, hold_temporary, usable_bytes
from services.shared.config.options.node import Options
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.operations import SetMetaId
from services.shared.engine.streams import Room, StreamThread
from services.shared.member.accounts import SYSTEM_ACCOUNT, AccountNumbers, account_names, system_account
from services.shared.member.cluster_face import shown_cluster
from services.shared.member.engine_limits import engine_limits
from services.shared.runtime.durable_file import DamagedFileError
from services.shared.telemetry.log import Logger
from services.shared.wire.internal_subjects import ClusterSubjects

SHARE: Final = 0.75
"""How much of the memory and of the disk streams may take where nothing is configured."""


class Foundation(Struct, frozen=True, kw_only=True):
    """The parts that need no event loop. `directory` is where everything of streams is, `file` what this node is there.

    While the descriptor `held` is open no other server uses the directory. `memory_bytes` and `file_bytes` are the default
    limits.
    """

    log: Logger
    engine: Forwarding
    thread: StreamThread
    numbers: AccountNumbers
    directory: str
    file: NodeFile
    keys: FileKeys
    memory_bytes: int
    file_bytes: int
    held: int


def lay_foundation(
    options: Options, log: Logger, *, name: str, seed: int, draw: Callable[[int], bytes], machine_bytes: int,
    temporary: str,
) -> Foundation:  # fmt: skip
    """Starts both threads of the node with this name; `draw` gives so many random bytes.

    Raises OSError, ValueError, DamagedFileError, DirectoryHeldError and LockedError.
    """
    settings = options.jetstream
    assert settings is not None, "the role is only started for streams"
    if options.store_dir:
        directory, held = hold_store(options.store_dir, name=options.server_name)
    else:
        log.warn("Temporary storage directory used, data could be lost on system reboot")
        directory, held = hold_temporary(os.path.join(temporary, "nats"), name=options.server_name)
    check_foreign_streams(directory, is_configured=bool(options.store_dir), report=log.error)
    disk_bytes = usable_bytes(directory)
    numbers = AccountNumbers()
    # "routes" makes the engine advertise its subscriptions, which it does to the router alone.
    limits = engine_limits(options, memory_bytes=machine_bytes) | {"routes": True, "gateways": False, "siblings": False}
    engine = Forwarding(limits, seed=seed, crew=0)
    name_accounts(engine, options, numbers)
    system, has_others = system_account(options), shown_cluster(options) is not None
    keys = read_keys(directory, settings, has_others=has_others, warn=log.error, draw=draw)
    with suppress(DamagedFileError, LockedError):  # handled when the list is loaded
        read_list(directory, keys)
    file = NodeFile(directory, name=name, has_others=has_others, keys=keys, warn=log.error)
    if not has_others:
        file.stand_alone(new_meta_id(draw))
    thread = StreamThread(
        engine, directory=directory, sync_interval_ns=settings.sync_interval_ns, node=file.number,
        system_account=numbers.number(system or SYSTEM_ACCOUNT), raft_prefix=cluster_subjects(options).raft_prefix,
        room=Room(bytes_max=settings.max_buffered_bytes or None, messages_max=settings.max_buffered_messages or None),
        keys=[(key.id, key.cipher, key.secret) for key in keys.keys],
    )  # fmt: skip
    thread.operate(SetMetaId(file.meta_id))
    return Foundation(
        log=log,
        engine=engine,
        thread=thread,
        numbers=numbers,
        directory=directory,
        file=file,
        keys=keys,
        memory_bytes=int(machine_bytes * SHARE),
        file_bytes=int(disk_bytes * SHARE),
        held=held,
    )


def name_accounts(engine: Forwarding, options: Options, numbers: AccountNumbers) -> None:
    """Gives the engine the account names that the role link uses."""
    system = system_account(options)
    for name in account_names(options):
        engine.name_account(numbers.number(name), name, system=name == system, slot=0)


def cluster_subjects(options: Options) -> ClusterSubjects:
    """The internal subjects of this node's JetStream cluster."""
    cluster = shown_cluster(options)
    return ClusterSubjects(cluster=cluster.name if cluster is not None else "", domain=options.js_domain.name)
