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

from services.shared.telemetry.boundary import REPORT_FILE_VARIABLE
from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.operations.host import INSTALLED
from tests.operations.image import USER_ID

TOOLS = REPOSITORY / ".tools/bin"


class Container:
    """`volume` returns the host's directory for a mount of the service. `hosts` is the content of /etc/hosts."""

    def __init__(self, service, image, *, root, hosts, volume):
        self.service, self.image, self._root, self._volume = service, image, root, volume
        self._log, self._cgroup, self.process = root.with_suffix(".log"), None, None
        user, _, group = service.get("user", image.user).partition(":")
        self._ids = user, group or (user if user == str(USER_ID) else "0")
        # As in Docker, another entry point also drops the image's command.
        self.command = service.get("command") or ([] if service.get("entrypoint") else image.command("CMD"))
        variables = service.get("environment", {}).items()
        self.environment = [*image.all("ENV"), *(f"{name}={value.replace('$$', '$')}" for name, value in variables)]
        self._env = ["env", "-i", f"PATH=/usr/local/bin:/usr/bin:/bin:{TOOLS}", "HOME=/tmp", *self.environment]
        shutil.rmtree(root, ignore_errors=True)
        self._log.write_text("")
        root.mkdir()
        image.unpack(root)
        (root / "etc/hosts").write_text(hosts)
        (root / "tmp").mkdir()
        (root / "tmp").chmod(0o1777)
        for mount in service.get("volumes", ()):
            self._initialize_volume(mount)

    def _initialize_volume(self, mount):
        """As in Docker, an empty named volume belongs to root, unless the image has that directory."""
        source, original = Path(self._volume(mount)), Path(f"{self._root}{mount['target']}")
        if mount["type"] == "volume" and original.is_dir() and not any(source.iterdir()):
            os.chown(source, original.stat().st_uid, original.stat().st_gid)
            shutil.copymode(original, source)

    def start(self, namespace):
        root, service = self._root, self.service
        mounts = [["--bind", root, ""], ["-t", "proc", "proc", "/proc"], ["--bind", "/dev", "/dev"]]
        mounts += [["-t", "overlay", "-o", f"lowerdir={root}/usr:/usr", "overlay", "/usr"]]
        mounts += [["-t", "tmpfs", "tmpfs", item] for item in ("/dev/shm", *service.get("tmpfs", ()))]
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
        mounts += [
            ["-r" if item.get("read_only") else "-w", "--bind", self._volume(item), item["target"]]
            for item in service.get("volumes", ())
        ]
        environment = list(self._env)
        if reports := os.environ.get(REPORT_FILE_VARIABLE):
            mounts.append(["-w", "--bind", reports, "/internal-errors"])
            environment.append(f"{REPORT_FILE_VARIABLE}=/internal-errors")
        script = []
        if limit := service.get("mem_limit"):
            mounts.append(["-r", "--bind", *self._create_cgroup(int(limit))])
            script.append(f"echo 0 > {shlex.quote(str(self._cgroup))}/cgroup.procs")
        for *args, source, target in mounts:
            point = f"{root}{target}"
            create = ["install", "-D", "/dev/null", point] if os.path.isfile(source) else ["mkdir", "-p", point]
            script.append(f"test -e {shlex.quote(point)} || {shlex.join(create)}")
            script.append(shlex.join(["mount", *args, str(source), point]))
        if service.get("read_only"):
            script.append(shlex.join(["mount", "-o", "remount,bind,ro", str(root)]))
        entrypoint = service.get("entrypoint") or self.image.command("ENTRYPOINT")
        command = ["env", "-C", service.get("working_dir", "/"), *environment, *entrypoint, *self.command]
        script.append(shlex.join(["exec", "chroot", f"--userspec={':'.join(self._ids)}", str(root), *command]))
        namespaces = ["nsenter", f"--net=/run/netns/{namespace}", "unshare", "--mount", "--pid", "--fork"]
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                [*namespaces, "sh", "-ec", "\n".join(script)], stdin=subprocess.DEVNULL, stdout=log, stderr=log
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

    def logs(self):
        return self._log.read_text()

    def wait(self, timeout_s=90):
        """Return the exit code."""
        return self.process.wait(timeout_s)

    def execute(self, *command):
        namespaces = ["nsenter", f"--target={self.pid}", "--mount", "--pid", "--net", "--root", "--wd"]
        user = ["-S", self._ids[0], "-G", self._ids[1]]
        return subprocess.run([*namespaces, *user, *self._env, *command], capture_output=True, text=True)

    @property
    def health_check(self):
        """The command of the service's health check, or else the image's. It is empty if there is none."""
        check = self.service.get("healthcheck", {})
        if kind := check.get("test", [""])[0]:
            return ["sh", "-c"] * (kind == "CMD-SHELL") + check["test"][1:]
        is_ours = self.service["image"].startswith("natsfleet")
        return self.image.command("HEALTHCHECK") if is_ours and not check.get("disable") else []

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
