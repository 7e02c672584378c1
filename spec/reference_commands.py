"""Renders the generated parts of the pages in docs/reference/commands from the commands' argument parsers."""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterator
from importlib import import_module

from reference_tables import render_table

from natsfleet.cli.main import TOOLS
from natsfleet.cli.usage import SERVER_SYNOPSIS, USAGE
from natsfleet.shared.client.settings import add_connection_options
from natsfleet.shared.process.command_line import EXIT_CODES

MODULES = {**TOOLS, "status": "natsfleet.cli.status", "store": "natsfleet.jetstream_node.store_command.arguments"}
"""The module of each command. It has `build_parser`, and `build_action_parsers` if that parser lacks its actions."""
HEADINGS = ("Argument", "Meaning")
_CODE = re.compile(
    r"`[^`]*`|(?<![\w-])(\$[A-Z_]+|--[a-z][a-z-]*|[\w$/.\[\]:|@-]*[_\[>][\w$/.\[\]:|@,>-]*[\w\]>](?:,\.{3})?)"
)


def render_connection_options() -> dict[str, str]:
    """Return the Markdown of each part of the page, by its name."""
    parser = argparse.ArgumentParser(add_help=False)
    add_connection_options(parser, as_system_user=True)
    rows = [row for action in parser._actions for row in _describe(parser, action)]
    return {"connection options": render_table(HEADINGS, rows)}


def render_server() -> dict[str, str]:
    """Return the part of the page of `server`, which has a help text in place of a parser."""
    flags = USAGE.partition(SERVER_SYNOPSIS)[2].partition("Example:")[0].strip()
    return {"server flags": f"```text\n{flags}\n```"}


def render_command(name: str) -> dict[str, str]:
    """Return the Markdown of each part of a command's page, by its name."""
    module = import_module(MODULES[name])
    parser: argparse.ArgumentParser = module.build_parser()
    actions = getattr(module, "build_action_parsers", dict)()
    for argument in parser._actions:
        if isinstance(argument, argparse._SubParsersAction):
            actions |= argument.choices
    rows = _list_rows(parser)
    action_rows = {action: _list_rows(each) for action, each in actions.items()}
    first = next(iter(action_rows.values()), [])
    rows += [row for row in first if row not in rows and all(row in others for others in action_rows.values())]

    blocks = _render_usage(name, parser, rows)
    if any(_is_connection(group) for each in (parser, *actions.values()) for group in each._action_groups):
        blocks.append("See also the [connection options](../connection-options.md).")
    exit_codes = " ".join((parser.epilog or "").rpartition("\n\n")[2].split())
    if EXIT_CODES not in exit_codes:
        blocks.append(exit_codes)
    for action, each in actions.items():
        description = _format_text(each.description or "").removesuffix(".")
        blocks += [f"### {name} {action}", f"{description[0].upper()}{description[1:]}."]
        blocks += _render_usage(f"{name} {action}", each, [row for row in action_rows[action] if row not in rows])
    return {"purpose": _format_text(parser.description or ""), "usage": "\n\n".join(blocks)}


def _render_usage(name: str, parser: argparse.ArgumentParser, rows: list[tuple[str, str]]) -> list[str]:
    blocks = [f"```text\nnatsfleet {_format_synopsis(name, parser)} [FLAGS]\n```"]
    if rows:
        blocks.append(render_table(HEADINGS, rows))
    return blocks


def _is_connection(group: argparse._ArgumentGroup) -> bool:
    return (group.title or "").startswith("connection")


def _list_rows(parser: argparse.ArgumentParser) -> list[tuple[str, str]]:
    """Return the rows of the arguments, except for those that the reference describes once for all commands."""
    groups = [group for group in parser._action_groups if not _is_connection(group)]
    arguments = [each for group in groups for each in group._group_actions if each.dest not in ("help", "json")]
    return [row for each in arguments for row in _describe(parser, each)]


def _describe(parser: argparse.ArgumentParser, argument: argparse.Action) -> Iterator[tuple[str, str]]:
    if isinstance(argument, argparse._SubParsersAction):
        return
    if not argument.help:
        raise ValueError(f"{parser.prog}: give the argument {argument.dest} a help text")
    text = argument.help % vars(argument)
    choices = [str(choice) for choice in argument.choices or ()]
    if choices and text.startswith(f"{choices[0]}: "):
        parts = re.split(rf"(?:^|\. )({'|'.join(choices)}): ", text)[1:]
        yield from ((f"`{choice}`", _format_text(part)) for choice, part in zip(parts[::2], parts[1::2], strict=True))
        return
    value = "" if argument.nargs == 0 else "|".join(choices) or _name_value(argument)
    first, *aliases = argument.option_strings or [""]
    names = ", ".join(f"`{name}`" for name in (f"{first} {value}".strip(), *aliases))
    yield names, _format_text(text) + (" (required)" if argument.required and argument.option_strings else "")


def _name_value(argument: argparse.Action) -> str:
    if isinstance(argument, argparse._SubParsersAction):
        return "ACTION"
    return str(argument.metavar or argument.dest).upper()


def _format_synopsis(name: str, parser: argparse.ArgumentParser) -> str:
    forms = {"?": "[{}]", "*": "[{} ...]"}
    positionals = [each for each in parser._actions if not each.option_strings]
    return " ".join([name, *(forms.get(str(each.nargs), "{}").format(_name_value(each)) for each in positionals)])


def _format_text(text: str) -> str:
    """Put flags, variables and identifiers of a help text in backquotes."""
    return _CODE.sub(lambda found: f"`{found[1]}`" if found[1] else found[0], " ".join(text.split()))
