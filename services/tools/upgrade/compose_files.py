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

from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.tools.upgrade.compose_definition import Service, get_environment, get_mounts

OVERRIDE_FILE: Final = "rolling-upgrade.compose.yml"
_DOTENV: Final = Path(".env")
_COMMENT: Final = "# rolling-upgrade has added the next line for a rollback, and removes it with its next change."
_ADDED: Final = re.compile(rf"(?m)^{re.escape(_COMMENT)}\r?\nCOMPOSE_FILE=.*\n?")
_ASSIGNMENT: Final = re.compile(r"""(?m)^\ufeff?[ \t]*(?:export +)?COMPOSE_FILE *[=:] *["']?([^"'\r\n#]*)""")
_REFERENCE: Final = re.compile(r"\$\{?([A-Za-z_]\w*)")
_SECRET_CHARS_MIN: Final = 6
"""A shorter value of a shell variable may occur in another value by chance."""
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


def list_referenced_variables() -> set[str]:
    """Return the shell variables that the project's files name."""
    return {
        name for path in list_project_files() for name in _REFERENCE.findall(Path(path).read_text(errors="replace"))
    }


def has_override() -> bool:
    """Return whether a rollback has left its override file."""
    return os.path.exists(OVERRIDE_FILE)


def write_override(
    services: Mapping[str, Service], previous: Mapping[str, Service | None], volumes: set[str], shell: Mapping[str, str]
) -> bool:
    """Make Compose read the `previous` services, where None is one that must not exist. Return whether any differs.

    `volumes` are those that the files declare, and `shell` has the variables that they may take from the shell or `.env`.
    """
    lines = [line for name, old in previous.items() for line in _format_service(name, services.get(name), old, shell)]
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


def _format_service(name: str, new: Service | None, old: Service | None, shell: Mapping[str, str]) -> Iterator[str]:
    """JSON is valid YAML."""
    if old is None:
        yield from [f"  {json.dumps(name)}: !reset null"] * (new is not None)
        return
    new = new or {}
    options = [option for option in old | new if (old.get(option) or None) != (new.get(option) or None)]
    if options:
        yield f"  {json.dumps(name)}:"
    for option in options:
        if option == "environment":
            yield from _format_environment(get_environment(old), get_environment(new), shell)
        elif not old.get(option):
            yield f"    {option}: !reset null"
        else:
            yield f"    {option}: {'!override ' * isinstance(old[option], dict | list)}{json.dumps(old[option])}"


def _format_environment(
    was: Mapping[str, str | None], now: Mapping[str, str | None], shell: Mapping[str, str]
) -> Iterator[str]:
    """Compose ignores `!reset` on one variable of a merged service, so removing one takes a list of all the others."""
    variables = {key: value and _refer_to_shell(key, value, shell) for key, value in was.items()}
    if now.keys() - was.keys():
        yield "    env_file: !reset null"
        yield f"    environment: !override {json.dumps(variables)}"
    else:
        changed = {key: value for key, value in variables.items() if (key, was[key]) not in now.items()}
        yield f"    environment: {json.dumps(changed)}"


def _refer_to_shell(key: str, value: str, shell: Mapping[str, str]) -> str:
    """Replace the parts of a value that come from the shell with references, so that secrets stay out of the file."""
    if shell.get(key) == value:
        return f"${{{key}}}"
    names = {text: name for name, text in shell.items() if len(text) >= _SECRET_CHARS_MIN}
    pattern = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return re.sub(rf"(?<!\w)(?:{pattern})(?!\w)", lambda found: f"${{{names[found[0]]}}}", value) if names else value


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
