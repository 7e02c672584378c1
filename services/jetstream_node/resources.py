"""Opens the store, divides the memory, and starts the role's stream worker and its engine, which has no clients."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.meta.bootstrap import new_meta_id
from natsfleet.jetstream_node.storage.default_limit import DEFAULT_LIMIT_FRACTION, is_nearly_full, measure_default_limit
from natsfleet.jetstream_node.storage.directory import (
    DIRECTORY,
    check_foreign_streams,
    choose_store_dir,
    describe_limits,
    lock_store,
    lock_temporary_store,
    temporary_store_dir,
)
from natsfleet.jetstream_node.storage.encryption import DecryptionError, FileKeys
from natsfleet.jetstream_node.storage.key_files import read_keys
from natsfleet.jetstream_node.storage.meta_store import read_meta_state
from natsfleet.jetstream_node.storage.node_file import MANIFEST, NodeFile
from natsfleet.shared.accounts.registry import SYSTEM_ACCOUNT, AccountNumbers, account_names, system_account
from natsfleet.shared.cluster.advertised import configured_cluster
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.limits import default_pending_bytes, engine_limits
from natsfleet.shared.engine.native import ForwardingEngine, StreamWorker
from natsfleet.shared.engine.operations import SetMetaId
from natsfleet.shared.files.atomic_write import CorruptFileError
from natsfleet.shared.linux.mounts import read_mount
from natsfleet.shared.linux.process import cpu_limit
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.internal_subjects import ClusterSubjects
from natsfleet.shared.wire.lines import escape_argument

PROCESSES_BYTES: Final = 112 << 20
"""The roles of an idle node, and their buffers of fixed size."""
FURTHER_ROUTER_BYTES: Final = 40 << 20
CACHE_BYTES_MAX: Final = 192 << 20
"""Several times the batches that can be in memory under back-pressure."""
INDEX_BYTES_MAX: Final = 64 << 20
"""The indexes of about five million messages."""
BACKLOG_BYTES_MAX: Final = 256 << 20
_BACKLOG_MESSAGES_MIN: Final = 4
AUTOMATIC_WORKERS_MAX: Final = 8
"""With more stream workers, the first worker and the router's forwarding thread are the limit.

See `docs/design/scheduler.md#several-workers`.
"""


class MemoryBudget(NamedTuple):
    """The default limits, in bytes."""

    streams: int
    """Memory streams, with their indexes."""
    backlog: int
    """Messages that wait to be stored."""
    cache: int
    """Freed buffers that the stream worker keeps for reuse."""
    indexes: int
    """The loaded indexes of file streams."""

    @property
    def uncommitted(self) -> int:
        """What one Raft group may have in flight. The engine has an upper limit of its own."""
        return self.backlog // 4


def divide_memory(options: Options, *, memory_bytes: int) -> MemoryBudget:
    """Give memory streams what the other parts leave, but at least a sixteenth."""
    cache = min(memory_bytes // 32, CACHE_BYTES_MAX)
    backlog = min(max(memory_bytes // 16, _BACKLOG_MESSAGES_MIN * options.max_payload_bytes), BACKLOG_BYTES_MAX)
    indexes = options.fleet.index_cache_bytes or min(memory_bytes // 32, INDEX_BYTES_MAX)
    processes = PROCESSES_BYTES + FURTHER_ROUTER_BYTES * (options.fleet.routers - 1)
    outbound = options.fleet.pending_bytes_max
    if not 0 < outbound <= memory_bytes // 2:  # a larger limit was not chosen for this container
        outbound = default_pending_bytes(memory_bytes)
    streams = max(memory_bytes - processes - outbound - backlog - cache - indexes, memory_bytes // 16)
    return MemoryBudget(streams=streams, backlog=backlog, cache=cache, indexes=indexes)


class NodeResources(Struct, frozen=True, kw_only=True):
    """Resources that are acquired before the event loop starts.

    `lock_fd` keeps other servers out of the store `directory`. `memory_bytes` and `file_bytes` are the default limits.
    """

    log: Logger
    engine: ForwardingEngine
    worker: StreamWorker
    numbers: AccountNumbers
    directory: str
    node_file: NodeFile
    keys: FileKeys
    random_bytes: Callable[[int], bytes]
    memory_bytes: int
    file_bytes: int
    started_on_full_disk: bool
    memory_budget: MemoryBudget
    lock_fd: int


def open_resources(
    options: Options,
    log: Logger,
    *,
    name: str,
    seed: int,
    random_bytes: Callable[[int], bytes],
    host_memory_bytes: int,
    temp_dir: str,
) -> NodeResources:
    """Lock the store, then start the engine and the stream worker.

    Raise OSError or ValueError, or a more specific error if the store is corrupt, is in use or cannot be decrypted.
    """
    settings = options.jetstream
    assert settings is not None, "this role requires JetStream to be enabled"
    clustered = configured_cluster(options) is not None
    store_dir = choose_store_dir(store_dir=options.store_dir, data_dir=options.fleet.data_dir, temp_dir=temp_dir)
    if store_dir and not options.store_dir:
        # Lazy import: most nodes have a store_dir.
        from natsfleet.jetstream_node.storage.default_store import choose_default_store

        store_dir = choose_default_store(store_dir, temp_dir=temp_dir, name=options.server_name, is_clustered=clustered)
    if store_dir:
        # Check before locking, which would write a file among nats-server's.
        check_foreign_streams(os.path.join(store_dir, DIRECTORY), is_configured=True, report=log.error)
        directory, lock_fd = lock_store(store_dir, name=options.server_name)
    else:
        log.warn("Temporary storage directory used, data could be lost on system reboot")
        directory, lock_fd = lock_temporary_store(temporary_store_dir(temp_dir), name=options.server_name)
        if options.fleet.data_dir:
            target = os.path.join(options.fleet.data_dir, DIRECTORY)
            unused = ", in place of the empty store there" if os.path.isdir(target) else ""
            log.warn(f"To keep the store, stop the server and move {directory} to {target}{unused}")
        check_foreign_streams(directory, is_configured=False, report=log.error)
    if (mount := read_mount(lock_fd)) is not None and (unmet := describe_limits(mount)):
        log.warn(f"JetStream: the store {directory} is on {mount.kind}: {unmet}")
    has_full_disk = is_nearly_full(directory)
    file_bytes = measure_default_limit(directory)
    numbers = AccountNumbers()
    # "routes" makes the engine advertise its subscriptions. Its only peer is the router.
    limits = replace(
        engine_limits(options, memory_bytes=host_memory_bytes),
        routes=True,
        gateways=False,
        siblings=False,
        resolves_accounts=False,
    )
    engine = ForwardingEngine(limits, seed=seed, io_threads=0)
    register_accounts(engine, options, numbers)
    system = system_account(options)
    keys = read_keys(directory, settings, clustered=clustered, warn=log.error, random_bytes=random_bytes)
    with suppress(CorruptFileError, DecryptionError):  # handled in `MetaStore.load`
        read_meta_state(directory, keys)
    node_file = NodeFile(directory, name=name, clustered=clustered, keys=keys, warn=log.error)
    if node_file.is_complete and not os.path.exists(manifest := os.path.join(directory, MANIFEST)):
        log.error(f"JetStream: {manifest} is missing and is written again; other lost files may go unnoticed")
    if not clustered:
        node_file.make_standalone(new_meta_id(random_bytes))
    memory_budget = divide_memory(options, memory_bytes=host_memory_bytes)
    worker = StreamWorker(
        engine,
        directory=directory,
        sync_interval_ns=settings.sync_interval_ns,
        node=node_file.node_id,
        system_account=numbers.number(system or SYSTEM_ACCOUNT),
        raft_prefix=cluster_subjects(options, node_file).raft_prefix,
        backlog_bytes_max=settings.max_buffered_bytes or memory_budget.backlog,
        backlog_messages_max=settings.max_buffered_messages or None,
        workers=options.fleet.stream_workers or min(max(cpu_limit() // 2, 1), AUTOMATIC_WORKERS_MAX),
        keys=keys.for_engine(),
    )
    worker.operate(SetMetaId(node_file.meta_id))
    return NodeResources(
        log=log,
        engine=engine,
        worker=worker,
        numbers=numbers,
        directory=directory,
        node_file=node_file,
        keys=keys,
        random_bytes=random_bytes,
        memory_bytes=int(host_memory_bytes * DEFAULT_LIMIT_FRACTION),
        file_bytes=file_bytes,
        started_on_full_disk=has_full_disk,
        memory_budget=memory_budget,
        lock_fd=lock_fd,
    )


def register_accounts(engine: ForwardingEngine, options: Options, numbers: AccountNumbers) -> None:
    """Register the account names used on the role link with the engine."""
    system = system_account(options)
    for name in account_names(options):
        engine.register_account(numbers.number(name), escape_argument(name), system=name == system, slot=0)


def cluster_subjects(options: Options, file: NodeFile) -> ClusterSubjects:
    """Return the internal subjects of this node's meta group."""
    cluster = configured_cluster(options)
    home = "" if cluster is None else file.guest_of or cluster.name
    return ClusterSubjects(cluster=home, domain=options.js_domain.name)
