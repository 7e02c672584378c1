"""Every option and flag must be read by code that acts on it.

Displaying an option does not count. Exceptions are listed with a reason, and a stale exception fails the test.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from importlib import import_module
from multiprocessing import get_context
from pathlib import Path
from pkgutil import iter_modules

import pytest

from natsfleet.cli.flags import FLAGS, Run, parse_command_line
from natsfleet.shared.config import options
from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.flags.apply import apply_flags
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.options import fields
from natsfleet.shared.config.options.node import Options
from tests.kit.attribute_reads import find_attribute_reads

SERVICES = Path(__file__).resolve().parents[2] / "natsfleet"
PASSIVE_MODULES = ("natsfleet.shared.config", "natsfleet.router.monitoring", "natsfleet.supervisor.log.banner")
"""Modules that only validate or display options."""

USED_DURING_LOAD = {
    "AccountOptions.service_exports": "authorizes imports; the router looks them up through `AccountExports`",
    "AccountOptions.nkey": "only validated; JWT accounts cannot be declared in the file",
    "StreamExport.subject": "as above",
    "StreamExport.token_required": "as above",
    "StreamExport.accounts": "as above",
    "StreamExport.account_token_position": "as above",
    "ServiceExport.subject": "as above",
    "ServiceExport.accounts": "as above",
    "ServiceExport.account_token_position": "as above",
    "ServiceExport.token_required": "as above",
    "OperatorOptions.trusted_keys": "part of the trusted issuers",
    "OperatorOptions.bare_keys": "as above",
    "OperatorOptions.system_account": "becomes the system account",
    "OperatorOptions.resolver": "required in operator mode",
    "AccountClaims.issuer": "must be trusted",
    "AccountClaims.activations": "authorize private imports",
    "Activation.issuer": "as above",
    "Activation.issuer_account": "as above",
    "Activation.issued_s": "as above",
    "Activation.period": "copied to the import",
    "StreamExport.revocations": "revoke activations",
    "ServiceExport.revocations": "as above",
    "LeafnodesOptions.dial_timeout_ns": "filled into the remotes that have none of their own",
    "FleetOptions.monitor_hub": "acts on monitoring alone: which servers a view lists",
    "FleetOptions.expected_leafnodes": "acts on monitoring alone: which absence is a problem",
    "FleetOptions.streams": "part of `declarations`",
    "FleetOptions.buckets": "as above",
    "EdgeOptions.grant": "combined into a site's rights",
    "EdgeOptions.sites": "as above",
    "SiteGrant.mirror": "as above",
    "EdgeOptions.max_copy_bytes": "becomes metadata of the copies of a site",
    "EdgeOptions.streams": "become the declarations of a site and of its hub",
    "EdgeOptions.buckets": "as above",
    "EdgeOptions.objects": "as above",
    "SiteStream.site": "as above",
    "SiteStream.hub": "as above",
    "SiteStream.origin": "as above",
    "SiteStream.unsent": "as above",
    "SiteStream.merged": "as above",
    "SiteCommands.site": "as above",
    "AccountClaims.issued_s": "acts on monitoring alone: when the expiry becomes a problem",
    "Options.tls_from_flags": "refuses a reload",
}
"""Fields consumed while the configuration is loaded."""


@cache
def unread() -> frozenset[str]:
    """Return the option fields that nothing outside `PASSIVE_MODULES` reads."""
    # mypy would leave millions of objects in this process, and change the settings of its garbage collector.
    with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as process:
        reads = process.submit(find_attribute_reads, SERVICES).result()
    return frozenset(
        f"{record.__name__}.{field_name}"
        for record in records()
        for field_name in record.__struct_fields__
        if all(
            module.startswith(PASSIVE_MODULES)
            for module in reads.get((f"{record.__module__}.{record.__name__}", field_name), ())
        )
    )


def records() -> Iterator[type]:
    """Yield all option record classes."""
    for found in iter_modules(options.__path__, f"{options.__name__}."):
        if found.name == fields.__name__:
            continue  # Its classes describe options.
        for value in vars(import_module(found.name)).values():
            if isinstance(value, type) and value.__module__ == found.name:
                yield value


def test_every_option_is_used() -> None:
    assert unread() == USED_DURING_LOAD.keys()


def example(name: str) -> list[str]:
    """Return arguments that set the flag to a non-default value."""
    if FLAGS[name].convert("1", name) is True:
        return [f"-{name}={str(name not in ('T', 'logtime')).lower()}"]
    return [f"-{name}", "7"]


@pytest.mark.parametrize("name", sorted(FLAGS))
def test_every_flag_has_an_effect(name: str) -> None:
    command = parse_command_line(example(name))
    if command != Run(flags=FlagOverrides()):
        assert not isinstance(command, Run) or changes_options(command.flags)
        return
    raise AssertionError(f"-{name} is accepted and ignored")


def changes_options(flags: FlagOverrides) -> bool:
    """Return whether the flags change the options or fail validation."""
    try:
        return bool(flags.config_file) or apply_flags(Options(), flags) != Options()
    except ValidationError:
        return True
