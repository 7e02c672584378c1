"""Chooses the account that an enrolled site links to its hub."""

from __future__ import annotations

from msgspec.structs import replace

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.wire.edge import SITE_USER


def bind_site_account(options: Options) -> Options:
    """Link the only account with JetStream, which has the template's streams. `edge join` cannot know its name."""
    accounts = [account.name for account in options.accounts if account.jetstream is not None]
    if options.leafnodes is None or len(accounts) != 1:
        return options
    remotes = tuple(
        replace(each, account=each.account or accounts[0])
        if any(f"://{SITE_USER}:" in url for url in each.urls)
        else each
        for each in options.leafnodes.remotes
    )
    return replace(options, leafnodes=replace(options.leafnodes, remotes=remotes))
