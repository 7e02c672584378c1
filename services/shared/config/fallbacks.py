"""Chooses how to read a file whose meaning depends on JSON.

nats-server reads JSON as nats.conf. A file that is valid only that way must start, so the node falls back to that
reading with a warning. The name of this fallback is `NOT_AS_JSON`. It does not accept `null` as a secret.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
from typing import Final, NamedTuple, TypeVar

from natsfleet.shared.config.drop_ins import overlay
from natsfleet.shared.config.errors import ConfigError, InvalidOptionsError, NullSecretError, ParseError
from natsfleet.shared.config.schema.merging import merge_blocks
from natsfleet.shared.config.syntax.digest import config_digest
from natsfleet.shared.config.syntax.includes import ReadFile, read_text
from natsfleet.shared.config.syntax.parser import ParseNotes, find_replacements, is_same_data, parse
from natsfleet.shared.config.syntax.values import ConfigMap

NOT_AS_JSON: Final = "json"

Result = TypeVar("Result")


class Reading(NamedTuple):
    """One way to read the file. `syntax_warnings` may explain an error, and `warnings` includes them."""

    config: ConfigMap
    digest: str
    syntax_warnings: tuple[str, ...]
    warnings: tuple[str, ...]
    fallbacks: frozenset[str]


class _Tree(NamedTuple):
    config: ConfigMap
    warnings: tuple[str, ...]


class ParsedFile:
    """A configuration file with its includes, and the ways to read it."""

    def __init__(
        self, path: str, *, environ: Mapping[str, str], read_file: ReadFile, find_drop_ins: Callable[[str], list[str]]
    ) -> None:
        """Raise FileError or ParseError if no reading can be parsed. `find_drop_ins` is given the server's name."""
        text = read_text(path, read_file)

        def parse_tree(notes: ParseNotes, *, as_nats_server: bool) -> _Tree | ParseError:
            try:
                config = parse(
                    text, file=path, environ=environ, read_file=read_file, notes=notes, as_nats_server=as_nats_server
                )
            except ParseError as error:
                return error
            return _Tree(config, tuple(notes.warnings))

        notes = ParseNotes()
        preferred = parse_tree(notes, as_nats_server=False)
        if isinstance(preferred, NullSecretError):
            raise preferred
        literal = parse_tree(ParseNotes(), as_nats_server=True) if notes.has_json else preferred
        digested = literal if isinstance(literal, _Tree) else preferred
        if isinstance(digested, ParseError):
            raise digested
        self._path = path
        name = next((value.data for key, value in digested.config.items() if key.lower() == "server_name"), "")
        self._drop_ins = [_parse_drop_in(each, environ, read_file) for each in find_drop_ins(str(name))]
        self._digested = digested.config
        self._preferred = preferred
        self._literal = literal if isinstance(literal, _Tree) and not _is_same_tree(literal, preferred) else None

    def add_layers(self, layers: Iterable[ConfigMap]) -> None:
        """Lay these options over the file. The drop-ins still override them."""
        self._drop_ins[:0] = [_Tree(config, ()) for config in layers]

    def load(
        self, build: Callable[[Reading], Result], *, check: Callable[[Result], None], allowed: Container[str] | None
    ) -> Result:
        """Build the best reading that passes `check`, using only the `allowed` fallbacks, or any if that is None.

        Both callbacks raise ConfigError. If there is no choice or no reading passes, the preferred one is built unchecked.
        """

        def attempt(tree: _Tree) -> Result:
            result = build(self._read(tree))
            check(result)
            return result

        preferred = self._preferred
        literal = self._literal if allowed is None or NOT_AS_JSON in allowed else None
        if isinstance(preferred, _Tree) and literal is None:
            return build(self._read(preferred))
        try:
            if isinstance(preferred, ParseError):
                raise preferred
            return attempt(preferred)
        except ConfigError as error:
            reason = _describe(error)
        if literal is not None:
            warning = f"{self._path}: JSON is read as nats-server reads it, because {reason}"
            try:
                return attempt(_Tree(literal.config, (warning, *literal.warnings)))
            except ConfigError:
                pass  # The error of the preferred reading is the one to report.
        if isinstance(preferred, ParseError):
            raise preferred
        return build(self._read(preferred))

    def _read(self, tree: _Tree) -> Reading:
        merged = merge_blocks(tree.config)
        is_preferred = tree is self._preferred
        config = overlay(merged.config, (each.config for each in self._drop_ins))
        warnings = (*tree.warnings, *(text for each in self._drop_ins for text in each.warnings))
        return Reading(
            config=config,
            digest=self._compute_digest(config),
            syntax_warnings=warnings,
            warnings=(*warnings, *merged.warnings, *find_replacements(config)),
            fallbacks=frozenset() if is_preferred else frozenset({NOT_AS_JSON}),
        )

    def _compute_digest(self, config: ConfigMap) -> str:
        """Return nats-server's digest if it could run with these files, and otherwise that of the merged `config`.

        nats-server's digest has only the last of several blocks with one key, whereas all `fleet` blocks apply.
        """
        if self._drop_ins or "fleet" in map(str.lower, config):
            return config_digest(config)
        return config_digest(self._digested)


def _parse_drop_in(path: str, environ: Mapping[str, str], read_file: ReadFile) -> _Tree:
    """Drop-ins have no fallbacks, because nats-server does not read them."""
    notes, text = ParseNotes(), read_text(path, read_file)
    try:
        merged = merge_blocks(parse(text, file=path, environ=environ, read_file=read_file, notes=notes))
    except ParseError as error:
        raise ParseError(f"{path}: {error}") from None
    return _Tree(merged.config, (*notes.warnings, *merged.warnings))


def _is_same_tree(tree: _Tree, other: _Tree | ParseError) -> bool:
    return tree is other or (isinstance(other, _Tree) and is_same_data(tree.config, other.config))


def _describe(error: ConfigError) -> str:
    """Return the reason for a fallback. The errors of single options may quote their values, so they are not used."""
    return "its options would not be valid" if isinstance(error, InvalidOptionsError) else f"of this error: {error}"
