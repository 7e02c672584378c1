"""The declarations that the fields of the option records carry in `Annotated`.

`schema` derives its tables from them, and `reload` its refusals and log lines. They are plain data, and name a parser
without importing it, because every role imports the records and only the supervisor parses.
"""

from enum import Enum, auto
from functools import cache
from typing import Literal, TypeAlias

from msgspec import Struct

ValueStyle: TypeAlias = Literal["plain", "quoted", "digest", "redacted", "hidden"]
"""How a reload's message shows a value. `quoted` writes it as a file would, and the last three suit a secret."""


class Restart(Struct, frozen=True):
    """A reload that changes the option is refused. `name` replaces the option's own name in the refusal."""

    name: str = ""
    style: ValueStyle = "plain"


class Logged(Struct, frozen=True):
    """A reload applies the option and logs the change. `name` replaces the option's own name in that line."""

    name: str = ""
    style: ValueStyle = "plain"


class Reload(Enum):
    """What else a reload can do with a field."""

    SILENT = auto()
    """It is applied without a log line."""
    OWN_RULE = auto()
    """A function in `reload` decides."""
    BY_FIELD = auto()
    """It is a block, each of whose fields says what a reload does."""
    WITH_BLOCK = auto()
    """It is in a block that is compared as a whole, so the declaration of that block decides."""


ReloadRule: TypeAlias = Restart | Logged | Reload


class Option(Struct, frozen=True):
    """A field that one key sets.

    `names` has the key and then its aliases, separated by spaces. `parser` is a function of `schema.rules`, or
    `MODULE.FUNCTION` for another module of `schema`, which is imported only if a file has the key.
    """

    names: str
    parser: str
    reload: ReloadRule = Reload.WITH_BLOCK


class Derived(Struct, frozen=True):
    """A field without a key of its own. A rule in `schema`, a flag or the loader sets it."""

    reload: ReloadRule = Reload.WITH_BLOCK


class Group(Struct, frozen=True):
    """A record that is no block in the file: the keys of its fields belong to the block around it."""

    reload: ReloadRule = Reload.WITH_BLOCK


Declaration: TypeAlias = Option | Derived | Group


@cache
def read_declarations(record: type[Struct]) -> dict[str, Declaration]:
    """Return the declaration of each field, by the field's name. Raise TypeError if a field has none."""
    declarations = {}
    for name, annotation in record.__annotations__.items():
        if not hasattr(annotation, "__metadata__"):
            raise TypeError(f"annotate {record.__name__}.{name} with an Option, Derived or Group")
        declarations[name] = annotation.__metadata__[0]
    return declarations
