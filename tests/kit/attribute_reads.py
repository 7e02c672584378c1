"""Use mypy to find which class attributes each module of a package reads.

Matching by name is not enough, because many classes have attributes such as `port` and `user`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path

from mypy import build, nodes, types
from mypy.modulefinder import BuildSource
from mypy.options import Options

REFERENCES = {"info", "node", "type", "setter"}
"""AST node attributes that point outside the tree and must not be followed."""


def find_attribute_reads(package: Path) -> Mapping[tuple[str, str], set[str]]:
    """Map each (qualified class name, attribute) to the modules that read it."""
    sources = [BuildSource(str(path), _module(path, package.parent), None) for path in sorted(package.rglob("*.py"))]
    options = Options()
    options.incremental = False
    options.export_types = options.preserve_asts = True
    options.ignore_missing_imports = options.ignore_errors = True
    options.python_executable = None
    result = build.build(sources, options)
    reads: dict[tuple[str, str], set[str]] = defaultdict(set)
    for source in sources:
        for member in _walk_member_exprs(result.files[source.module]):
            for owner in _classes(result.types.get(member.expr)):
                reads[owner, member.name].add(source.module)
    return reads


def _module(path: Path, root: Path) -> str:
    return ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")


def _classes(expr_type: types.Type | None) -> Iterator[str]:
    match types.get_proper_type(expr_type):
        case types.UnionType(items=items):
            for item in items:
                yield from _classes(item)
        case types.Instance() as instance:
            yield instance.type.fullname


def _walk_member_exprs(tree: nodes.MypyFile) -> Iterator[nodes.MemberExpr]:
    """Yield every `owner.attribute` expression.

    The tree is walked manually because mypy's visitors cannot be subclassed.
    """
    seen: set[int] = set()
    stack: list[object] = list(tree.defs)
    while stack:
        node = stack.pop()
        if isinstance(node, list | tuple):
            stack += node
        if not isinstance(node, nodes.Node) or isinstance(node, nodes.Var | nodes.TypeInfo | nodes.MypyFile):
            continue
        if id(node) in seen:
            continue
        seen.add(id(node))
        if isinstance(node, nodes.MemberExpr):
            yield node
        stack += [getattr(node, name) for name in _child_names(type(node)) if hasattr(node, name)]


@cache
def _child_names(kind: type) -> list[str]:
    return [
        name
        for name in dir(kind)
        if not name.startswith("_")
        and name not in REFERENCES
        and type(getattr(kind, name)).__name__ == "getset_descriptor"
    ]
