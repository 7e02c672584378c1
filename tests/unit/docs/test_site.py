"""Build the manual's site, and compare it with the pages as plain files."""

from __future__ import annotations

import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from tests.tidy.test_citations import list_anchors

ROOT = Path(__file__).resolve().parents[3]
DOCS = ROOT / "docs"
PAGES = sorted(page.relative_to(DOCS) for page in DOCS.rglob("*.md"))
BLOCK_TAG = re.compile(r"<(h[1-6]|li|pre|table|tr|td)[ >]")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(directory)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return directory


def read_article(site: Path, page: Path | str) -> str:
    built = site / str(page).replace("README.md", "index.md")
    return built.with_suffix(".html").read_text().partition("<article")[2].partition("</article>")[0]


def test_every_page_is_in_the_navigation() -> None:
    navigation = (ROOT / "mkdocs.yml").read_text().partition("\nnav:\n")[2]
    listed = Counter(re.findall(r"\S+\.md$", navigation, re.MULTILINE))
    assert [str(page) for page in PAGES if listed[str(page)] != 1] == []


def test_headings_have_the_anchors_of_the_plain_files(site: Path) -> None:
    for page in PAGES:
        built = set(re.findall(r'<h\d id="([^"]+)"', read_article(site, page)))
        assert list_anchors((DOCS / page).read_text()) <= built, page
    assert 'id="security-1"' in read_article(site, "CHANGELOG.md")


def test_pages_have_the_blocks_of_the_plain_files(site: Path) -> None:
    parser = MarkdownIt("commonmark").enable("table")
    for page in PAGES:
        plain = parser.render((DOCS / page).read_text())
        assert BLOCK_TAG.findall(read_article(site, page)) == BLOCK_TAG.findall(plain), page
    assert "<code>route|system</code>" in read_article(site, "reference/commands/secret.md")


def test_link_out_of_docs_leads_to_a_page_or_names_the_file(site: Path) -> None:
    assert 'href="CHANGELOG.html"' in read_article(site, "README.md")
    assert 'href="howto/upgrade.html"' in read_article(site, "CHANGELOG.md")
    assert "(<code>spec/README.md</code> in the repository)" in read_article(site, "reference/README.md")


def test_site_loads_nothing_from_other_hosts(site: Path) -> None:
    for page in site.rglob("*.html"):
        assert not re.findall(r'<(?!a )\w+ [^>]*(?:src|href)="(?:https?:)?//[^>]*', page.read_text()), page
    for sheet in site.rglob("*.css"):
        assert not re.findall(r"""(?:url\(|@import )["']?(?:https?:)?//""", sheet.read_text()), sheet


def test_search_finds_an_option(site: Path) -> None:
    assert "pending_bytes_max" in (site / "search/search_index.json").read_text()
