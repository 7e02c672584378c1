"""What deploy/Dockerfile says about an image. An installed wheel stands in for its Python, and the host for Debian."""

import json
import os
import re
import shutil
from dataclasses import dataclass, field
from pathlib import Path

from tests.kit.servers import REPOSITORY, find_nats_server
from tests.operations.host import write_program

DOCKERFILE = (REPOSITORY / "deploy/Dockerfile").read_text().replace("\\\n", "")
USER_ID = int(re.search(r"useradd .*?--uid (\d+)", DOCKERFILE)[1])
_OFFICIAL_ENTRY_POINT = '#!/bin/sh\ncase "${1:--}" in -*) exec nats-server "$@" ;; esac\nexec "$@"\n'


def read_stage(target=""):
    """Return the instructions of a stage, or of the last one, after those that it inherits."""
    stages = {}
    for text in re.split(r"(?m)^FROM ", DOCKERFILE)[1:]:
        base, _, name = text.partition("\n")[0].partition(" AS ")
        stages[name] = stages[""] = stages.get(base, []) + re.findall(r"(?m)^([A-Z]+) (.*)", text)
    return stages[target]


@dataclass
class Image:
    """`build` is the directory of the natsfleet that it runs. `is_official` swaps in nats-server, as its makers pack it."""

    build: Path
    target: str = ""
    is_official: bool = False
    steps: list = field(init=False)

    def __post_init__(self):
        self.steps = read_stage("server" if self.is_official else self.target)

    @property
    def id(self):
        return f"{self.build}:{'official' if self.is_official else self.target or 'default'}"

    def all(self, name):
        return [text for instruction, text in self.steps if instruction == name]

    def command(self, name):
        """Return the command of ENTRYPOINT, CMD or HEALTHCHECK."""
        return json.loads(re.search(r"\[.*\]$", self.all(name)[-1])[0])

    @property
    def user(self):
        return (self.all("USER") or ["0"])[-1]

    def unpack(self, root):
        for *sources, target in map(str.split, self.all("COPY")):
            destination = Path(f"{root}{target}")
            (destination if target.endswith("/") else destination.parent).mkdir(parents=True, exist_ok=True)
            for source in (REPOSITORY / name for name in sources):
                (shutil.copytree if source.is_dir() else shutil.copy)(source, destination)
        for path in (root, *root.rglob("*")):
            path.chmod(0o755 if path.stat().st_mode & 0o100 else 0o644)
        (root / "etc/passwd").write_text(f"root:x:0:0::/root:/bin/sh\nnatsfleet:x:{USER_ID}:{USER_ID}::/tmp:/bin/sh\n")
        (root / "etc/nsswitch.conf").write_text("passwd: files\nhosts: files\n")
        shutil.copy("/etc/ld.so.cache", root / "etc")
        program = self.build / "bin/natsfleet"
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
