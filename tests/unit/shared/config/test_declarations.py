"""Every field of a block is declared, and parsing and reloads do what the declarations say."""

import pkgutil
from collections.abc import Mapping
from importlib import import_module
from types import NoneType, UnionType
from typing import Annotated, get_args, get_origin, get_type_hints

import pytest
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.config import options as options_package
from natsfleet.shared.config import schema
from natsfleet.shared.config.options import fields
from natsfleet.shared.config.options.fields import Logged, Option, Reload, Restart, read_declarations
from natsfleet.shared.config.options.leafnodes import LeafnodesOptions
from natsfleet.shared.config.options.listeners import MqttOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.reload.changes import Changes
from natsfleet.shared.config.reload.diff import ReloadRejected, diff_options
from natsfleet.shared.config.schema.rules import Rule, derive_table, import_parser
from natsfleet.shared.identity.permissions import Permissions

VALUES = {
    *("AccountClaims", "AccountTrace", "Activation", "ClaimCondition", "CompressionOptions", "DeclaredField"),
    *("ExternalAuthorization", "InactiveImport", "JetStreamTier", "LinkAddress", "MappingDestination"),
    *("ResolverDirectory", "ServiceExport", "ServiceImport", "ServiceLatency", "SigningKey", "SiteStream"),
    *("StreamDeclaration", "StreamExport", "StreamImport", "SubjectMapping", "TlsCertificate", "TlsFile"),
    *("SiteCommands", "ValidityPeriod"),
}
"""The records that one parser builds as a whole, because their fields do not correspond to keys."""
SECRET = "hush"
CHOICES = {"cipher": "aes", "store_dir": "elsewhere"}


def import_modules(package):
    return [import_module(f"{package.__name__}.{each.name}") for each in pkgutil.iter_modules(package.__path__)]


RECORDS = {
    name: value
    for module in import_modules(options_package)
    for name, value in vars(module).items()
    if isinstance(value, type) and issubclass(value, Struct) and value.__module__ == module.__name__ != fields.__name__
}
BLOCKS = [record for name, record in RECORDS.items() if name not in VALUES]


def find_type(record, field):
    kind = get_type_hints(record, localns=RECORDS | {"Permissions": Permissions})[field]
    if isinstance(kind, UnionType) or NoneType in get_args(kind):
        return get_args(kind)[0]
    return kind


def list_compared_fields(record, path):
    """Yield the path, the record and the rule of each field that a reload compares by itself."""
    for field, declaration in read_declarations(record).items():
        inner = find_type(record, field)
        if declaration.reload is Reload.BY_FIELD or inner in (MqttOptions, LeafnodesOptions):
            yield from list_compared_fields(inner, (*path, field))
        else:
            yield pytest.param((*path, field), declaration.reload, id=".".join((*path, field)))


def make_value(kind, *, unlike=None):
    if kind is bool:
        return not unlike
    if kind is int:
        return (unlike or 0) + 1
    if get_origin(kind) is Mapping:
        return {"key": SECRET}
    if get_origin(kind) in (tuple, frozenset):
        return get_origin(kind)([make_value(get_args(kind)[0])])
    if kind in RECORDS.values() or kind is Permissions:
        if kind not in BLOCKS:
            return None if kind is Permissions else make_whole_value(kind)
        first = kind.__struct_fields__[0]
        return kind(**{first: make_value(find_type(kind, first))})
    return SECRET


def make_whole_value(kind):
    required = kind.__struct_fields__[: len(kind.__struct_fields__) - len(kind.__struct_defaults__)]
    return kind(**dict.fromkeys(required, SECRET))


def make_pair(record, path):
    """Return two records that differ only in the field at `path`."""
    field, *rest = path
    kind, old = find_type(type(record), field), getattr(record, field)
    if rest:
        old, new = make_pair(old or kind(), rest)
    else:
        new = CHOICES.get(field) or make_value(kind, unlike=old)
    return replace(record, **{field: old}), replace(record, **{field: new})


@pytest.mark.parametrize("record", BLOCKS)
def test_every_field_is_declared_and_its_parser_exists(record):
    declarations = read_declarations(record)
    assert tuple(declarations) == record.__struct_fields__
    options = [each for each in declarations.values() if isinstance(each, Option)]
    assert all(callable(import_parser(each.parser)) for each in options)
    names = [name for each in options for name in each.names.split()]
    assert len(names) == len(set(names)) and all(name == name.lower() for name in names)


def test_every_declared_key_is_in_a_table():
    tables = [value for module in import_modules(schema) for value in vars(module).values() if isinstance(value, dict)]
    rows = {
        (key, rule.field.rpartition(".")[2]) for each in tables for key, rule in each.items() if isinstance(rule, Rule)
    }
    for record in BLOCKS:
        assert {(key, rule.field.rpartition(".")[2]) for key, rule in derive_table(record).items()} <= rows


def test_field_without_a_declaration_is_an_error():
    class Block(Struct):
        forgotten: int = 0

    with pytest.raises(TypeError, match=r"annotate Block\.forgotten"):
        derive_table(Block)


def test_one_declaration_gives_the_keys_the_refusal_and_the_log_line():
    class Block(Struct):
        wait_ns: Annotated[int, Option("wait delay", "duration", Logged())] = 0
        is_on: Annotated[bool, Option("on", "boolean", Restart())] = False

    assert {key: rule.field for key, rule in derive_table(Block).items()} == {
        "wait": "wait_ns",
        "delay": "wait_ns",
        "on": "is_on",
    }
    new = Block(wait_ns=1_500_000, is_on=True)
    [logged], [refused] = (Changes(Block(), new, kind=kind).take_rest() for kind in (Logged, Restart))
    assert logged.format_line() == "Reloaded: wait = 1.5ms"
    assert refused.format_refusal() == "config reload not supported for on: old=false, new=true"


@pytest.mark.parametrize(("path", "rule"), list(list_compared_fields(Options, ())))
def test_reload_does_what_the_field_declares(path, rule):
    assert rule is not Reload.WITH_BLOCK, "say what a reload does with this field"
    if rule is Reload.SILENT:
        return
    base = Options(jetstream=RECORDS["JetStreamOptions"](), leafnodes=LeafnodesOptions(port=7422))
    old, new = make_pair(base, path)
    if path == ("leafnodes", "remotes"):
        old, new = new, old  # A new remote is logged only when it connects.
    outcome = diff_options(old=old, new=new)
    if isinstance(outcome, ReloadRejected):
        assert not isinstance(rule, Logged)
        message = outcome.reason
    else:
        assert not isinstance(rule, Restart)
        assert outcome.lines != diff_options(old=old, new=old).lines
        message = "\n".join(outcome.lines)
    assert SECRET in repr(new) or SECRET not in message or rule is Reload.OWN_RULE


def test_blocks_that_are_compared_as_a_whole_declare_no_rules_of_their_own():
    """Such a rule would have no effect."""
    compared = {Options}
    for each in list_compared_fields(Options, ()):
        record = Options
        for field in each.values[0][:-1]:
            record = find_type(record, field)
            compared.add(record)
    for record in set(BLOCKS) - compared:
        assert {each.reload for each in read_declarations(record).values()} == {Reload.WITH_BLOCK}, record
