"""Keeps the definitions of compose services for a rollback.

They hold secrets, so they are in a file of root in a node's data volume, which `docker compose down --volumes` removes.
The node owns that directory and could replace the file, so the state file has its digest.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Mapping
from typing import Final, TypeAlias

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.upgrade.compose_definition import Container, Service
from natsfleet.tools.upgrade.deployment import run
from natsfleet.tools.upgrade.journal import KeptDefinitions

Definitions: TypeAlias = Mapping[str, Service | None]
"""By the name of the service. None stands for a service that did not exist."""

_VARIABLE: Final = "NATSFLEET_PREVIOUS_DEFINITIONS"
_DATA_DIRECTORY: Final = "/var/lib/natsfleet"
_FILE: Final = f"{_DATA_DIRECTORY}/previous-definitions.json"
_ADVICE: Final = "Restore the compose files yourself, and name the previous image with --to"


def keep(definitions: Definitions, container: Container, *, image: str) -> KeptDefinitions:
    """Write the definitions to a container's data volume."""
    variables = _read_variables(container)
    writable = {each["Destination"]: each.get("Name") or each["Source"] for each in container["Mounts"] if each["RW"]}
    targets = (variables.get("DATA_DIR", ""), variables.get("NATSFLEET_DATA_DIR", ""), _DATA_DIRECTORY)
    if (volume := next(filter(None, map(writable.get, targets)), None)) is None:
        raise CommandError(
            f"cannot keep the definitions for a rollback: the first node has no volume at {_DATA_DIRECTORY}"
        )
    # With the salt, the digest is of no use for guessing a secret.
    text = json.dumps({"salt": os.urandom(16).hex(), "services": definitions})
    write = f'umask 077; rm -f {_FILE}; set -C; printf %s "${_VARIABLE}" > {_FILE}; sync {_FILE}'
    _run_script(write, volume, image=image, text=text)
    return KeptDefinitions(volume=volume, digest=_digest(text))


def read(kept: KeptDefinitions, *, image: str) -> Definitions:
    """Return the definitions that `keep` has written. Raise CommandError if they are gone or have been changed."""
    try:
        text = _run_script(f"cat {_FILE}", kept["volume"], image=image)
    except CommandError as error:
        raise CommandError(f"cannot read the previous definitions: {error}\n{_ADVICE}") from None
    if _digest(text) != kept["digest"]:
        raise CommandError(f"the previous definitions in the volume {kept['volume']} have been changed. {_ADVICE}")
    definitions: Definitions = json.loads(text)["services"]
    return definitions


def remove(kept: KeptDefinitions, *, image: str) -> None:
    """Delete the definitions of an earlier change, unless they are gone already."""
    _run_script(f"rm -f {_FILE}", kept["volume"], image=image)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _read_variables(container: Container) -> dict[str, str]:
    return dict(entry.partition("=")[::2] for entry in container["Config"]["Env"] or ())


def _run_script(script: str, volume: str, *, image: str, text: str = "") -> str:
    """`text` is passed in a variable, because other users of the host can read arguments."""
    flags = ("--rm", "--network=none", "--user=0", f"--volume={volume}:{_DATA_DIRECTORY}", f"--env={_VARIABLE}")
    return run(
        "docker", "run", *flags, "--entrypoint=sh", image, "-ec", script, environment=os.environ | {_VARIABLE: text}
    )
