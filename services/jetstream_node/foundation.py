"""What the role stands on: an engine without clients, and the stream thread beside it."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from typing import Final
from urllib.parse import quote

from services.jetstream_node.file_keys import FileKeys
from services.jetstream_node.key_files import read_keys
from services.jetstream_node.nodes.node_file import NodeFile
from services.shared.config.options.node import Options
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.streams import Room, StreamThread
from services.shared.member.accounts import SYSTEM_ACCOUNT, AccountNumbers, account_names, system_account
from services.shared.member.cluster_face import shown_cluster
from services.shared.member.engine_limits import engine_limits
from services.shared.records.record import record
from services.shared.runtime.held_directory import DirectoryHeldError, hold_directory
from services.shared.telemetry.log import Logger
from services.shared.wire.internal_subjects import ClusterSubjects

DIRECTORY: Final = "jetstream"
HELD_S: Final = 5.0
"""How long to wait for a server that ends and has the directory still."""
TEMPORARY_HELD_S: Final = 0.5
SHARE: Final = 0.75
"""How much of the machine's memory and of the free disk streams may take where nothing is configured."""


@record
class Foundation:
    """The parts that need no event loop. `directory` is where everything of streams is, `file` what this node is there.

    While the descriptor `held` is open no other server uses the directory.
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
        directory, held = _own_directory(options.store_dir, name=options.server_name)
    else:
        log.warn("Temporary storage directory used, data could be lost on system reboot")
        directory, held = _free_directory(os.path.join(temporary, "nats"), name=options.server_name)
    numbers = AccountNumbers()
    # "routes" makes the engine advertise its subscriptions, which it does to the router alone.
    limits = engine_limits(options, memory_bytes=machine_bytes) | {"routes": True, "gateways": False, "siblings": False}
    engine = Forwarding(limits, seed=seed, crew=0)
    name_accounts(engine, options, numbers)
    system, has_others = system_account(options), shown_cluster(options) is not None
    keys = read_keys(directory, settings, has_others=has_others, warn=log.warn, draw=draw)
    file = NodeFile(directory, name=name, has_others=has_others, keys=keys, warn=log.warn)
    thread = StreamThread(
        engine, directory=directory, sync_interval_ns=settings.sync_interval_ns, node=file.number,
        system_account=numbers.number(system or SYSTEM_ACCOUNT), raft_prefix=cluster_subjects(options).raft_prefix,
        room=Room(bytes_max=settings.max_buffered_bytes or None, messages_max=settings.max_buffered_messages or None),
        keys=[(key.id, key.cipher, key.secret) for key in keys.keys],
    )  # fmt: skip
    free = shutil.disk_usage(directory).free
    return Foundation(
        log=log,
        engine=engine,
        thread=thread,
        numbers=numbers,
        directory=directory,
        file=file,
        keys=keys,
        memory_bytes=settings.max_memory_bytes if settings.max_memory_bytes >= 0 else int(machine_bytes * SHARE),
        file_bytes=settings.max_file_bytes if settings.max_file_bytes >= 0 else int(free * SHARE),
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


def _free_directory(store_dir: str, *, name: str) -> tuple[str, int]:
    """The first directory that nobody uses, for servers that were not told where to keep streams; what holds it."""
    usual = path = os.path.join(store_dir, DIRECTORY)
    number = 1
    while True:
        try:
            return path, hold_directory(path, holder=name, within_s=TEMPORARY_HELD_S)
        except DirectoryHeldError:
            number += 1
            path = f"{usual}-{number}"


def _own_directory(store_dir: str, *, name: str) -> tuple[str, int]:
    """The directory of this server, and what holds it.

    Servers with names may share a storage directory: who finds it in use gets one of its own beside, and keeps that.
    """
    usual = os.path.join(store_dir, DIRECTORY)
    own = f"{usual}-{quote(name, safe='')}" if name else usual
    if not os.path.isdir(own) or own == usual:
        try:
            return usual, hold_directory(usual, holder=name, within_s=HELD_S)
        except DirectoryHeldError as held:
            if not name or held.holder in ("", name):
                raise
    return own, hold_directory(own, holder=name, within_s=HELD_S)
