"""The resolver role: opens its store, then serves."""

from __future__ import annotations

import os
import time

import trio

from services.resolver.serving_loop import Serving
from services.resolver.store import ClaimsStore
from services.shared.config.options.node import Options
from services.shared.runtime.control import ControlChannel, Failed
from services.shared.runtime.held_directory import DirectoryHeldError, hold_directory
from services.shared.runtime.role_plan import RolePlan
from services.shared.telemetry.log import Level, Logger

TAKE_S = 2.0
"""How long a process that had the directory before may take to end."""


def run(plan: RolePlan) -> int:
    """Serves until told to stop; returns the exit code of the process."""
    operators = plan.options.operators
    if plan.control is None or not operators.finds_accounts:
        os.write(2, b"The resolver needs a supervisor, and a resolver directory or URL in the configuration\n")
        return 1
    channel = ControlChannel(plan.control)

    def emit(level: Level, text: str) -> None:
        channel.send_log(level, text)

    log = Logger(emit, debug=plan.options.log.debug, trace=plan.options.log.trace)
    try:
        store = open_store(plan.options, holder=plan.identity.server_name or plan.identity.server_id)
    except (OSError, DirectoryHeldError) as error:
        channel.send(Failed(text=f"Can't start the resolver: dir needs to point to an accessible directory: {error}"))
        return 1
    if operators.directory is not None:
        log.info(f"Managing all jwt in exclusive directory {operators.directory.path}")
    try:
        serving = Serving(plan, channel, log, store)
    except (OSError, ValueError) as error:
        channel.send(Failed(text=f"Can't start the resolver: resolver_tls can't be used: {error}"))
        return 1
    trio.run(serving.serve)
    return 0


def open_store(options: Options, *, holder: str) -> ClaimsStore:
    """The store with everything in it that is in force. Raises OSError and DirectoryHeldError."""
    directory = options.operators.directory
    if directory is not None:
        hold_directory(directory.path, holder=holder, within_s=TAKE_S)
    store = ClaimsStore(directory, clock_s=time.monotonic)
    for account in options.accounts:
        if account.claims is not None and account.claims.jwt:
            store.keep(account.name, account.claims.jwt, is_preloaded=True)
    return store
