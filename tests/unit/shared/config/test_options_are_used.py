"""No option is accepted and then ignored: whatever a file or a flag can set is read by a part that acts on it.

Showing an option does not count as acting on it. What is in order for another reason stands in a table here, with the
reason; a row that is not needed any more fails.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules

import pytest

from services.cli.flags import FLAGS, Run, parse_command_line
from services.shared.config import options
from services.shared.config.errors import ValidationError
from services.shared.config.options.node import Options
from services.shared.config.overrides import FlagOverrides, apply_flags
from tests.kit.typed_reads import reads_of

SERVICES = Path(__file__).resolve().parents[4] / "services"
NOT_ACTING = ("services.shared.config", "services.router.views", "services.supervisor.banner")
"""Who reads options only to check or to show them."""

USED_WHILE_READING = {
    "AccountOptions.stream_exports": "say who may import; an import that is not admitted is refused",
    "AccountOptions.nkey": "must be one; accounts with JWTs, where it would matter, cannot be in a file",
    "StreamExport.subject": "the same",
    "StreamExport.token_required": "the same",
    "StreamExport.accounts": "the same",
    "StreamExport.account_token_position": "the same",
    "ServiceExport.subject": "the same",
    "ServiceExport.accounts": "the same",
    "ServiceExport.account_token_position": "the same",
    "ServiceExport.token_required": "the same",
    "OperatorOptions.trusted_keys": "are the issuers, with those without a JWT",
    "OperatorOptions.bare_keys": "the same",
    "OperatorOptions.preloads": "become the accounts",
    "OperatorOptions.system_account": "becomes the system account",
    "OperatorOptions.resolver": "must be there",
    "AccountClaims.issuer": "must be trusted",
    "AccountClaims.tokens": "say what may be imported",
    "AccountClaims.complete": "an import that cannot be had is left out; monitoring says so",
    "LeafnodesOptions.dial_timeout_ns": "filled into the remotes that have none of their own",
    "AuthorizationOptions.permissions": "filled into the users that have none of their own",
    "TlsOptions.certificates_listed": "words the complaint about a certificate",
    "TlsOptions.files_digest": "makes renewed certificates a difference on reload",
    "FleetOptions.monitor_hub": "acts on monitoring alone: which servers a view lists",
    "Options.tls_from_flags": "refuses a reload",
    "Options.config_digest": "identifies the file; set by no option",
}
"""Fields that the configuration itself uses up."""


@cache
def unread() -> frozenset[str]:
    """The fields of all records of options that no acting module reads."""
    reads = reads_of(SERVICES)
    return frozenset(
        f"{record.__name__}.{field_name}"
        for record in records()
        for field_name in record.__struct_fields__
        if all(
            module.startswith(NOT_ACTING)
            for module in reads.get((f"{record.__module__}.{record.__name__}", field_name), ())
        )
    )


def records() -> Iterator[type]:
    """The records of options."""
    for found in iter_modules(options.__path__, f"{options.__name__}."):
        for value in vars(import_module(found.name)).values():
            if isinstance(value, type) and value.__module__ == found.name:
                yield value


def test_every_option_is_read_by_a_part_that_acts_on_it() -> None:
    assert unread() == USED_WHILE_READING.keys()


def example(name: str) -> list[str]:
    """The flag with a value that is not the default."""
    if FLAGS[name].convert("1", name) is True:
        return [f"-{name}={str(name not in ('T', 'logtime')).lower()}"]
    return [f"-{name}", "7"]


@pytest.mark.parametrize("name", sorted(FLAGS))
def test_every_flag_has_an_effect(name: str) -> None:
    answer = parse_command_line(example(name))
    if answer != Run(flags=FlagOverrides()):
        assert not isinstance(answer, Run) or changes_options(answer.flags)
        return
    raise AssertionError(f"-{name} is accepted and ignored")


def changes_options(flags: FlagOverrides) -> bool:
    """Whether the options differ, or cannot be made of these flags alone."""
    try:
        return bool(flags.config_file) or apply_flags(Options(), flags) != Options()
    except ValidationError:
        return True
