"""Import rules that `.importlinter` cannot express: I/O modules, JSON decoders and unused modules."""

from __future__ import annotations

import ast
import re
from configparser import ConfigParser
from typing import Final

from tests.tidy.repository import forbid, imports, module_name, nodes, paths, text

IO_MODULES: Final = frozenset(
    {
        "trio",
        "anyio",
        "asyncio",
        "socket",
        "ssl",
        "select",
        "selectors",
        "threading",
        "multiprocessing",
        "concurrent",
        "subprocess",
        "random",
        "secrets",
        "uuid",
        "time",
    }
)
"""Modules that block, generate random values or read the clock."""

IO_ATTRIBUTES: Final = frozenset(
    {
        "os.environ",
        "os.getenv",
        "os.urandom",
        "os.getrandom",
        "os.fork",
        "os.system",
        "os.popen",
        "datetime.now",
        "datetime.utcnow",
        "datetime.today",
        "date.today",
    }
)
"""Attributes with such side effects in modules that are otherwise allowed."""


def _is_in_io_layer(path: str) -> bool:
    """Return whether the sans-IO import contract lists the module or one of its packages."""
    contracts = ConfigParser()
    contracts.read_string(text(".importlinter"))
    allowed = contracts["importlinter:contract:sans-io"]["allowed_importers"].split()
    return any(f"{module_name(path)}.".startswith(f"{name}.") for name in allowed)


def _find_io_uses(path: str) -> list[str]:
    uses = [f"{name} (line {line})" for name, line in imports(path) if name.split(".")[0] in IO_MODULES]
    for node in nodes(path):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            name = f"{node.value.id}.{node.attr}"
            uses += [f"{name} (line {node.lineno})"] if name in IO_ATTRIBUTES else []
    return uses


def test_io_is_limited_to_allowed_modules() -> None:
    sans_io = [path for path in paths("services", suffix=".py") if not _is_in_io_layer(path)]
    uses = {path: _find_io_uses(path) for path in sans_io}
    forbid({path: "uses " + ", ".join(names) for path, names in uses.items() if names})


JSON_DECODERS: Final = re.compile(r"\bjson\.(?:loads?|JSONDecoder|decode|Decoder)\b(?!\[)")
JSON_READERS: Final = (
    "services/shared/wire/untrusted_json.py",
    # These read only what the node's own engine has encoded, or its own files.
    "services/jetstream_node/api/serving/engine_reads.py",
    "services/jetstream_node/meta/state_machine.py",
    "services/jetstream_node/schema/decoding.py",  # only asks whether msgspec supports a type
    "services/jetstream_node/storage/",
    "services/jetstream_node/store_command/",
    "services/router/connections/metadata.py",
    "services/shared/engine/",
    "services/shared/wire/json_text.py",
    "services/shared/process/readiness.py",
    # These read the tool's own journal, or the output of a program or node that the operator named.
    "services/tools/migrate/journal.py",
    "services/tools/upgrade/",  # must run without msgspec
)


def test_untrusted_json_has_one_decoder() -> None:
    users = {
        path: f"calls {found[0]}; use natsfleet.shared.wire.untrusted_json instead"
        for path in paths("services", suffix=".py")
        if not path.startswith(JSON_READERS) and (found := JSON_DECODERS.search(text(path)))
    }
    forbid(users)


def test_services_do_not_import_tests_or_bench() -> None:
    forbid(
        {
            path: f"imports {name} (line {line})"
            for path in paths("services", suffix=".py")
            for name, line in imports(path)
            if name.split(".")[0] in ("tests", "bench", "spec")
        },
    )


def test_tests_do_not_import_bench() -> None:
    """The benchmarks use the test kit, and have their own tests."""
    forbid(
        {
            path: f"imports {name} (line {line})"
            for path in paths("tests", suffix=".py")
            for name, line in imports(path)
            if name.split(".")[0] == "bench"
        },
    )


def test_no_unused_modules() -> None:
    modules = paths("services", suffix=".py")
    imported = {name for path in modules for name, _ in imports(path)}
    sources = "".join(text(path) for path in [*modules, "pyproject.toml"])
    # The declaration of an option names its parser as "MODULE.FUNCTION".
    parsers = re.findall(r'(?:Option\(\s*"[^"]+",\s*|find_parser\()"(\w+)\.\w+"', sources)
    imported |= {f"natsfleet.shared.config.schema.{module}" for module in parsers}
    dead = {
        path: "is not imported anywhere in services"
        for path in modules
        if not path.endswith("__init__.py")
        and module_name(path) not in imported
        and not re.search(rf'"{re.escape(module_name(path))}[":]', sources)
    }
    forbid(dead)


def test_shared_has_no_top_level_modules() -> None:
    direct = [path for path in paths("services/shared", suffix=".py") if path.count("/") == 2]
    assert direct == ["services/shared/__init__.py"]
