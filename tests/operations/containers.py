"""A container without a Docker engine.

It has its own network, mount and pid namespaces, and a memory cgroup if its service has a limit. It runs with its image's
files, user, entry point, command and health check. Capabilities are not dropped.
"""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tests.kit.eventually import eventually_blocking
from tests.operations.host import INSTALLED
from tests.operations.image import TOOLS, USER_ID

_LISTEN = "0A"


class Mount(NamedTuple):
    """`source` is the host's directory or file, also for a named volume."""

    source: Path
    target: str
    is_read_only: bool
    is_volume: bool


class Container:
    """`config` and `host_config` are those of the Engine API. `hosts` is the content of /etc/hosts."""

    def __init__(self, config, host_config, image, *, root, hosts, mounts):
        self.config, self.host_config, self.image, self._root, self._mounts = config, host_config, image, root, mounts
        self._log, self._cgroup, self.process = root.with_suffix(".log"), None, None
        # The client of `docker run` gets the two streams apart.
        self._errors = (
            root.with_suffix(".err") if config.get("AttachStderr") and host_config.get("AutoRemove") else self._log
        )
        user, _, group = (config["User"] or "0").partition(":")
        self._ids = user, group or (user if user == str(USER_ID) else "0")
        self._env = ["env", "-i", "HOME=/tmp", *(entry for entry in config["Env"] if "=" in entry)]
        for path in (self._log, self._errors):
            path.write_text("")
        root.mkdir()
        image.unpack(root)
        (root / "etc/hosts").write_text(hosts)
        (root / "tmp").mkdir(exist_ok=True)
        (root / "tmp").chmod(0o1777)
        for mount in mounts:
            self._initialize_volume(mount)

    def _initialize_volume(self, mount):
        """As in Docker, an empty named volume belongs to root, unless the image has that directory."""
        original = Path(f"{self._root}{mount.target}")
        if mount.is_volume and original.is_dir() and not any(mount.source.iterdir()):
            os.chown(mount.source, original.stat().st_uid, original.stat().st_gid)
            shutil.copymode(original, mount.source)

    def start(self, namespace):
        root, host_config = self._root, self.host_config
        mounts = [["--bind", root, ""], ["-t", "proc", "proc", "/proc"], ["--bind", "/dev", "/dev"]]
        mounts += [["-t", "overlay", "-o", f"lowerdir={root}/usr:/usr", "overlay", "/usr"]]
        mounts += [["-t", "tmpfs", "tmpfs", item] for item in ("/dev/shm", *(host_config.get("Tmpfs") or ()))]
        shared = sorted(
            {
                "/bin",
                "/sbin",
                "/lib",
                "/lib64",
                "/etc/alternatives",
                sys.base_prefix,
                *map(str, (INSTALLED, TOOLS, self.image.build)),
            }
        )
        mounts += [["-r", "--bind", item, item] for item in shared if os.path.exists(item) and item != "/usr"]
        mounts += [["--bind", f"{root}{item}", item] for item in self.image.all("VOLUME") if not self.image.is_official]
        for item in sorted(self._mounts, key=lambda item: item.target):
            mounts.append(["-r" if item.is_read_only else "-w", "--bind", item.source, item.target])
        script = []
        if limit := host_config.get("Memory"):
            mounts.append(["-r", "--bind", *self._create_cgroup(limit)])
            script.append(f"echo 0 > {shlex.quote(str(self._cgroup))}/cgroup.procs")
        for *args, source, target in mounts:
            point = f"{root}{target}"
            create = ["install", "-D", "/dev/null", point] if os.path.isfile(source) else ["mkdir", "-p", point]
            script.append(f"test -e {shlex.quote(point)} || {shlex.join(create)}")
            script.append(shlex.join(["mount", *args, str(source), point]))
        if host_config.get("ReadonlyRootfs"):
            script.append(shlex.join(["mount", "-o", "remount,bind,ro", str(root)]))
        program = [*(self.config["Entrypoint"] or ()), *(self.config["Cmd"] or ())]
        command = ["env", "-C", self.config["WorkingDir"] or "/", *self._env, *program]
        script.append(shlex.join(["exec", "chroot", f"--userspec={':'.join(self._ids)}", str(root), *command]))
        namespaces = ["nsenter", f"--net=/run/netns/{namespace}", "unshare", "--mount", "--pid", "--fork"]
        with self._log.open("ab") as log, self._errors.open("ab") as errors:
            self.process = subprocess.Popen(
                [*namespaces, "sh", "-ec", "\n".join(script)], stdin=subprocess.DEVNULL, stdout=log, stderr=errors
            )

    def _create_cgroup(self, limit):
        """Return the cgroup's directory, and where a container sees it."""
        own = [line.split(":")[2] for line in Path("/proc/self/cgroup").read_text().split() if ":memory:" in line]
        mount = Path("/sys/fs/cgroup/memory" if own else "/sys/fs/cgroup")
        self._cgroup = Path(f"{mount}{''.join(own)}") / f"natsfleet-{os.getpid()}-{self._root.name}"
        self._cgroup.mkdir(exist_ok=True)
        (self._cgroup / ("memory.limit_in_bytes" if own else "memory.max")).write_text(str(limit))
        return self._cgroup, mount

    def was_out_of_memory(self):
        """Return whether the kernel has killed any of its processes for exceeding `mem_limit`."""
        [events] = [path for name in ("memory.oom_control", "memory.events") if (path := self._cgroup / name).exists()]
        return "oom_kill 0" not in events.read_text()

    @property
    def pid(self):
        """The host PID of the container's init process, or None until its entry point runs."""
        with suppress(OSError, ValueError):
            pid = int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())
            has_entered = not os.path.samefile(f"/proc/{pid}/root", "/")
            return pid if has_entered and Path(f"/proc/{pid}/comm").read_text() not in ("env\n", "chroot\n") else None

    @property
    def is_running(self):
        return self.process is not None and self.process.poll() is None

    @property
    def is_listening(self):
        """Whether its network has an open TCP port."""
        with suppress(OSError):
            tables = Path(f"/proc/{self.pid}/net").glob("tcp*")
            return any(line.split()[3] == _LISTEN for table in tables for line in table.read_text().splitlines())
        return False

    def logs(self):
        return self._log.read_text()

    def errors(self):
        """Return what is not part of `logs`."""
        return "" if self._errors == self._log else self._errors.read_text()

    def wait(self, timeout_s=90):
        """Return the exit code."""
        return self.process.wait(timeout_s)

    def execute(self, *command, variables=()):
        eventually_blocking(lambda: not self.is_running or self.pid)
        namespaces = ["nsenter", f"--target={self.pid}", "--mount", "--pid", "--net", "--root", "--wd"]
        user = ["-S", self._ids[0], "-G", self._ids[1]]
        return subprocess.run([*namespaces, *user, *self._env, *variables, *command], capture_output=True, text=True)

    @property
    def health_check(self):
        """The command of the service's health check, or else the image's. It is empty if there is none."""
        kind, *command = (self.config.get("Healthcheck") or {}).get("Test") or ["NONE"]
        return ["sh", "-c"] * (kind == "CMD-SHELL") + command

    def is_healthy(self):
        assert self.is_running, self.logs()
        return self.pid and self.execute(*self.health_check).returncode == 0

    def signal(self, number):
        eventually_blocking(lambda: not self.is_running or self.pid)
        if self.is_running and (pid := self.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self):
        if self.process is not None:
            self.signal(signal.SIGKILL)
            self.process.wait()
        if self._cgroup is not None and self._cgroup.exists():
            eventually_blocking(lambda: not (self._cgroup / "cgroup.procs").read_text())
            self._cgroup.rmdir()
