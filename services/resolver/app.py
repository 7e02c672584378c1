"""Resolver entry point."""

from __future__ import annotations

import os
import time

import trio

from natsfleet.resolver.server import Resolver
from natsfleet.resolver.store import ClaimsStore
from natsfleet.shared.config.options.node import Options, needs_resolver_role
from natsfleet.shared.files.directory_lock import DirectoryLockedError, lock_directory
from natsfleet.shared.process.control import ControlChannel, Failed, create_logger
from natsfleet.shared.process.role_plan import RolePlan

LOCK_TIMEOUT_S = 2.0
"""How long to wait for a previous process to release the directory lock."""


def run(plan: RolePlan) -> int:
    """Serve until stopped and return the process exit code."""
    operators = plan.options.operators
    if plan.control is None or not needs_resolver_role(plan.options):
        os.write(
            2, b"The resolver needs a supervisor, and an account resolver and a system account in the configuration\n"
        )
        return 1
    channel = ControlChannel(plan.control, plan.options)
    log = create_logger(plan, channel)
    try:
        store = open_store(plan.options, holder=plan.identity.server_name or plan.identity.server_id)
    except (OSError, DirectoryLockedError) as error:
        channel.send(Failed(text=f"Can't start the resolver: dir needs to point to an accessible directory: {error}"))
        return 1
    if operators.directory is not None:
        share = "all" if store.is_full else "some"
        log.info(f"Managing {share} jwt in exclusive directory {operators.directory.path}")
    try:
        resolver = Resolver(plan, channel, log, store)
    except (OSError, ValueError) as error:
        channel.send(Failed(text=f"Can't start the resolver: resolver_tls can't be used: {error}"))
        return 1
    return trio.run(resolver.serve)


def open_store(options: Options, *, holder: str) -> ClaimsStore:
    """Lock and open the store, and add the JWTs of the active accounts.

    Raise if the directory is inaccessible or locked.
    """
    directory = options.operators.directory
    if directory is not None:
        lock_directory(directory.path, holder=holder, timeout_s=LOCK_TIMEOUT_S)
    store = ClaimsStore(directory, clock_s=time.monotonic)
    for account in options.accounts:
        if account.claims is not None and account.claims.jwt:
            store.put(account.name, account.claims.jwt, is_preloaded=True)
    return store
