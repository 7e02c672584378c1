"""Schema of the `proxies` block, which lists the keys of trusted proxies.

Any kind of public nkey is accepted. Entries without a key are rejected later by `validation`.
"""

from __future__ import annotations

from typing import Final

from services.shared.config.errors import OptionError
from services.shared.config.nested_fields import apply_fields
from services.shared.config.options.authorization import ProxiesOptions
from services.shared.config.schema.rules import Entry, SchemaContext, go_type, read_block, string, table
from services.shared.config.syntax.parser import Value
from services.shared.wire.quote import quote


def parse_proxies(entry: Entry) -> ProxiesOptions:
    """Parse the block, reporting each invalid key."""
    data = entry.value.data
    if not isinstance(data, dict):
        raise entry.error(f"expected proxies to be a map/struct, got {go_type(data)}")
    return apply_fields(ProxiesOptions(), read_block(data, _RULES, entry.context))


def _trusted(entry: Entry) -> tuple[str, ...]:
    data = entry.value.data
    if not isinstance(data, list):
        raise entry.error(f"expected proxies' trusted field to be an array, got {go_type(data)}")
    keys: list[str] = []
    for element in data:
        try:
            keys.append(_key_of(element, entry.context))
        except OptionError as error:
            entry.context.diagnostics.add_error(error.message, at=error.at)
    return tuple(keys)


def _key_of(element: Value, context: SchemaContext) -> str:
    if not isinstance(element.data, dict):
        raise OptionError(
            f"expected proxies' trusted entry to be a map/struct, got {go_type(element.data)}", at=element.at
        )
    return str(read_block(element.data, _ENTRY_RULES, context).get("key", ""))


def _key(entry: Entry) -> str:
    from services.shared.identity.nkeys import is_public

    key = string(entry)
    if not is_public(key):
        raise entry.error(f"invalid proxy key {quote(key)}")
    return key


_ENTRY_RULES: Final = table(("key public_key", "key", _key))
_RULES: Final = table(("trusted", "trusted", _trusted))
