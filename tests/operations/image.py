"""What deploy/Dockerfile says about an image. An installed wheel stands in for its Python, and the host for Debian."""

import json
import os
import re
import shutil
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from tests.kit.servers import REPOSITORY, find_nats_server
from tests.operations.host import write_program

USER_ID = int(re.search(r"useradd .*?--uid (\d+)", (REPOSITORY / "deploy/Dockerfile").read_text())[1])
TOOLS = REPOSITORY / ".tools/bin"
_OFFICIAL_ENTRY_POINT = '#!/bin/sh\ncase "${1:--}" in -*) exec nats-server "$@" ;; esac\nexec "$@"\n'


def read_stage(target="", source=REPOSITORY):
    """Return the instructions of a stage, or of the last one, after those that it inherits."""
    stages, dockerfile = {}, (source / "deploy/Dockerfile").read_text().replace("\\\n", "")
    for text in re.split(r"(?m)^FROM ", dockerfile)[1:]:
        base, _, name = text.partition("\n")[0].partition(" AS ")
        stages[name] = stages[""] = stages.get(base, []) + re.findall(r"(?m)^([A-Z]+) (.*)", text)
    return stages[target]


@dataclass
class Image:
    """`build` is the directory of the natsfleet that it runs, and `source` the checkout with its Dockerfile and files.

    `is_official` swaps in nats-server, as its makers pack it.
    """

    build: Path
    target: str = ""
    is_official: bool = False
    source: Path = REPOSITORY
    steps: list = field(init=False)

    def __post_init__(self):
        self.steps = read_stage("server" if self.is_official else self.target, self.source)

    @property
    def id(self):
        return f"sha256:{sha256(repr(self).encode()).hexdigest()}"

    @property
    def config(self):
        """The defaults of its containers, as the engine shows them."""
        check = {"Test": ["CMD", *self.command("HEALTHCHECK")]}
        return {
            "Env": [f"PATH=/usr/local/bin:/usr/bin:/bin:{TOOLS}", *self.all("ENV")],
            "Cmd": self.command("CMD"),
            "Entrypoint": self.command("ENTRYPOINT"),
            "User": (self.all("USER") or [""])[-1],
            "WorkingDir": "",
            "Labels": None,
            "Healthcheck": None if self.is_official or self.target == "server" else check,
        }

    def all(self, name):
        return [text for instruction, text in self.steps if instruction == name]

    def command(self, name):
        """Return the command of ENTRYPOINT, CMD or HEALTHCHECK."""
        return json.loads(re.search(r"\[.*\]$", self.all(name)[-1])[0])

    def unpack(self, root):
        for *sources, target in map(str.split, self.all("COPY")):
            destination = Path(f"{root}{target}")
            (destination if target.endswith("/") else destination.parent).mkdir(parents=True, exist_ok=True)
            for source in (self.source / name for name in sources):
                (shutil.copytree if source.is_dir() else shutil.copy)(source, destination)
        for path in (root, *root.rglob("*")):
            path.chmod(0o755 if path.stat().st_mode & 0o100 else 0o644)
        (root / "etc/passwd").write_text(f"root:x:0:0::/root:/bin/sh\nnatsfleet:x:{USER_ID}:{USER_ID}::/tmp:/bin/sh\n")
        (root / "etc/nsswitch.conf").write_text("passwd: files\nhosts: files\n")
        shutil.copy("/etc/ld.so.cache", root / "etc")
        program = self.build / "bin/natsfleet"
        (root / "usr/local/bin").mkdir(parents=True, exist_ok=True)
        (root / "usr/local/bin/natsfleet").symlink_to(program)
        script = " && ".join(self.all("RUN"))
        for link in re.findall(r'ln --symbolic "\$\(command -v natsfleet\)" (\S+)', script):
            if self.is_official:
                shutil.copy(find_nats_server(), f"{root}{link}")
            else:
                Path(f"{root}{link}").symlink_to(program)
        if self.is_official:
            write_program(root / "usr/local/bin/docker-entrypoint.sh", _OFFICIAL_ENTRY_POINT)
            return
        owned = re.findall(r"install --directory --owner natsfleet (?:--mode (\d+) )?([^&]*)", script)
        for mode, paths in (*owned, ("", re.search(r"--home-dir (\S+)", script)[1])):
            for path in (Path(f"{root}{name}") for name in paths.split()):
                path.mkdir(mode=int(mode or "755", 8), parents=True)
                os.chown(path, USER_ID, 0)
