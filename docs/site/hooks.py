"""Hooks for MkDocs. The pages are written for GitHub's Markdown, and these make the site show them alike."""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from pathlib import Path
from typing import Final

from markdown_it import MarkdownIt
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT: Final = Path(__file__).resolve().parents[2]
ROOT_PAGES: Final = ("CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md")
"""The files outside `docs` that become pages of the site."""
LIST_INDENT: Final = 4
"""Python-Markdown nests a block in a list item only at this indentation, and GitHub at the width of the marker."""

_PARSER: Final = MarkdownIt("commonmark").enable("table")
_LIST_MARKER: Final = re.compile(r" *(?:[-*+]|\d+[.)]) +")
_CODE_OR_LINK: Final = re.compile(
    r"^ *```(?s:.*?)^ *```|`[^`]*`|\[(?P<text>[^]]*)\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)]*)?\)", re.MULTILINE
)


class Anchors:
    """Names the headings of one page as GitHub does, also those that repeat."""

    def __init__(self) -> None:
        self._uses = Counter[str]()

    def name(self, heading: str, separator: str) -> str:
        anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", separator)
        earlier = self._uses[anchor]
        self._uses[anchor] += 1
        return f"{anchor}{separator}{earlier}" if earlier else anchor


def on_files(files: Files, config: MkDocsConfig) -> Files:
    for name in ROOT_PAGES:
        files.append(File.generated(config, name, abs_src_path=str(ROOT / name)))
    return files


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    config.mdx_configs["toc"]["slugify"] = Anchors().name
    return convert_blocks(convert_links(markdown, page.file.src_uri))


def convert_links(markdown: str, page: str) -> str:
    """Point links at the site's pages. A link to any other file of the repository becomes its path."""
    source_directory = "" if page in ROOT_PAGES else posixpath.dirname(f"docs/{page}")

    def convert(found: re.Match[str]) -> str:
        if found["path"] is None:
            return found[0]
        path = posixpath.normpath(posixpath.join(source_directory, found["path"]))
        if path.startswith("docs/") or path in ROOT_PAGES:
            target = posixpath.relpath(path.removeprefix("docs/"), posixpath.dirname(page) or ".")
            return f"[{found['text']}]({target}{found['anchor'] or ''})"
        if found["text"].strip("`") == path:
            return f"`{path}`"
        return f"{found['text']} (`{path}` in the repository)"

    return _CODE_OR_LINK.sub(convert, markdown)


def convert_blocks(markdown: str) -> str:
    """Rewrite lists and tables for Python-Markdown, which also needs an empty line before each block."""
    lines = markdown.split("\n")
    block_starts = set[int]()
    for token in _PARSER.parse(markdown):
        if token.map is None:
            continue
        start, end = token.map
        if token.type == "list_item_open":
            _indent_item(lines, start=start, end=end)
        if token.type == "tr_open":
            lines[start] = re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), lines[start])
        elif token.type not in ("inline", "tbody_open"):
            block_starts.add(start)
    for start in sorted(block_starts, reverse=True):
        if start > 0 and lines[start - 1].strip():
            lines.insert(start, "")
    return "\n".join(lines)


def _indent_item(lines: list[str], *, start: int, end: int) -> None:
    marker = _LIST_MARKER.match(lines[start])
    if marker is None:  # The item is empty, or in a quotation.
        return
    padding = " " * (LIST_INDENT - len(marker[0].lstrip()))
    for number in range(start + 1, end):
        if lines[number]:
            lines[number] = padding + lines[number]
