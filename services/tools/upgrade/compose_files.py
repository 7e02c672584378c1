"""The files of the compose project in the current directory, and the override file that a rollback adds to them.

After a rollback the project's files still hold the definition that was taken back, and `docker compose up` would apply it
to all nodes at once. So a rollback writes the differences into an override file, and names that in `.env`.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from services.shared.files.atomic_write import write_atomically
from services.tools.upgrade.compose_definition import Service, get_environment, get_mounts

OVERRIDE_FILE: Final = "rolling-upgrade.compose.yml"
_DOTENV: Final = Path(".env")
_COMMENT: Final = "# rolling-upgrade has added the next line for a rollback, and removes it with its next change."
_ADDED: Final = re.compile(rf"(?m)^{re.escape(_COMMENT)}\r?\nCOMPOSE_FILE=.*\n?")
_ASSIGNMENT: Final = re.compile(r"""(?m)^\ufeff?[ \t]*(?:export +)?COMPOSE_FILE *[=:] *["']?([^"'\r\n#]*)""")
_DEFAULT_NAMES: Final = ("compose", "docker-compose")


def list_project_files() -> list[str]:
    """Return the files that `docker compose` reads, without the override file of a rollback."""
    named = os.environ.get("COMPOSE_FILE") or "".join(_ASSIGNMENT.findall(_ADDED.sub("", _read_dotenv()))[-1:]).strip()
    if named:
        return [name for name in named.split(":") if os.path.basename(name) != OVERRIDE_FILE]
    files = []
    for kind in ("", ".override"):
        candidates = (f"{name}{kind}.{suffix}" for name in _DEFAULT_NAMES for suffix in ("yaml", "yml"))
        files += [*filter(os.path.exists, candidates)][:1]
    return files


def has_override() -> bool:
    """Return whether a rollback has left its override file."""
    return os.path.exists(OVERRIDE_FILE)


def write_override(services: Mapping[str, Service], previous: Mapping[str, Service | None], volumes: set[str]) -> bool:
    """Make Compose read the `previous` services, where None is one that must not exist. Return whether any differs.

    `volumes` are those that the files declare.
    """
    lines = [line for name, old in previous.items() for line in _format_service(name, services.get(name), old)]
    if not lines:
        remove_override()
        return False
    mounts = (mount for old in previous.values() for mount in get_mounts(old or {}) if mount["type"] == "volume")
    undeclared = {
        mount["source"]: {"name": mount["source"]} for mount in mounts if mount.get("source", "") not in {"", *volumes}
    }
    heading = (
        "# Written by rolling-upgrade: the definitions that its rollback has restored. Its next change removes this."
    )
    lines = [heading, "services:", *lines, *([f"volumes: {json.dumps(undeclared)}"] if undeclared else [])]
    write_atomically(os.path.abspath(OVERRIDE_FILE), "".join(f"{line}\n" for line in lines).encode())
    dotenv = _ADDED.sub("", _read_dotenv())
    separator = "\n" * (dotenv[-1:] not in ("", "\n"))
    _write_dotenv(f"{dotenv}{separator}{_COMMENT}\nCOMPOSE_FILE='{':'.join([*list_project_files(), OVERRIDE_FILE])}'\n")
    return True


def remove_override() -> None:
    """Let Compose read the project's own files again. If the shell still names the override file, it stays, empty."""
    if _ADDED.search(dotenv := _read_dotenv()):
        _write_dotenv(_ADDED.sub("", dotenv))
    if OVERRIDE_FILE in os.environ.get("COMPOSE_FILE", ""):
        write_atomically(os.path.abspath(OVERRIDE_FILE), b"services: {}\n")
    else:
        Path(OVERRIDE_FILE).unlink(missing_ok=True)


def _format_service(name: str, new: Service | None, old: Service | None) -> Iterator[str]:
    """JSON is valid YAML. Unchanged variables are left out, so that their values stay off the disk."""
    if old is None or new is None:
        if old is not new:
            yield f"  {json.dumps(name)}: {'!reset null' if old is None else json.dumps(old)}"
        return
    options = [option for option in old | new if (old.get(option) or None) != (new.get(option) or None)]
    if options:
        yield f"  {json.dumps(name)}:"
    for option in options:
        if option == "environment":
            was, now = get_environment(old), get_environment(new)
            yield "    environment:"
            for key in (key for key in was | now if was.get(key) != now.get(key)):
                yield f"      {json.dumps(key)}: {'!reset null' if was.get(key) is None else json.dumps(was[key])}"
        elif not old.get(option):
            yield f"    {option}: !reset null"
        else:
            yield f"    {option}: {'!override ' * isinstance(old[option], dict | list)}{json.dumps(old[option])}"


def _read_dotenv() -> str:
    return _DOTENV.read_bytes().decode(errors="surrogateescape") if _DOTENV.exists() else ""


def _write_dotenv(text: str) -> None:
    """Replace the file that `.env` is or links to, and keep its owner and permissions."""
    path = _DOTENV.resolve()
    if not text:
        path.unlink()
        return
    before = path.stat() if path.exists() else path.parent.stat()
    mode = before.st_mode & 0o777 if path.exists() else 0o644
    write_atomically(str(path), text.encode(errors="surrogateescape"))
    path.chmod(mode)
    if os.geteuid() == 0:
        os.chown(path, before.st_uid, before.st_gid)
