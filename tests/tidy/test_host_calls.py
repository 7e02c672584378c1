"""Check that the router and the JetStream role reach their machine only where the simulator can replace it.

See `docs/design/testing.md#the-cluster-simulator`.
"""

from __future__ import annotations

import re
from typing import Final

import pytest

from tests.tidy.repository import forbid, paths, text, without_rust_tests

RUST_BYPASS: Final = re.compile(
    r"\b(?:Instant|SystemTime)::now\b|\.elapsed\(\)|\bclock_gettime\b|\bgetrandom\(|\bthread::(?:spawn|Builder|scope)\b"
    r"|(?:\.|File::)(?:write_at|write_all_at|set_len|sync_all|sync_data)\b|\.recv(?:_timeout)?\("
)
RUST_EXCEPTIONS: Final = (
    "engine/driver/src/host.rs",
    # These ask the host for a simulator before they use a real thread.
    "engine/driver/src/forwarder.rs",
    "engine/jetstream/src/storage/task_pool.rs",
    # The host reads the clock and the random generator through this.
    "engine/driver/src/sys/mod.rs",
    # This writes a file that is only in memory.
    "engine/driver/src/event_loop/client_counts.rs",
    # This changes the length of a vector.
    "engine/driver/src/sys/sockets.rs",
    # The stall detector reads the CPU time of threads.
    "engine/driver/src/sys/threads.rs",
    # A simulated node has no I/O threads and no stall detector.
    "engine/driver/src/net/io_pool.rs",
    "engine/driver/src/steps/",
)
LINUX_ONLY: Final = re.compile(
    r"\blibc::[a-z_]+\(|rustix::(?:event|rand|thread|time)\b|\"/proc|OFlags::DIRECT\b|\b(?:preadv2|fadvise|statfs|ioctl_\w+)\("
)
PYTHON_BYPASS: Final = re.compile(
    r"^\s*from (?:time|random|secrets|uuid|trio\.to_thread) import|^\s*from os import .*(?:urandom|fsync)"
    r"|^\s*import uuid|\btime\.(?:perf_counter|process_time|thread_time\w*|clock_gettime\w*)\b"
    r"|\b(?:datetime\.(?:now|utcnow)|date\.today|os\.(?:getrandom|fdatasync)|threading\.Thread)\b|Random\(\)"
    r"|\bread_uptime_ns\b",
    re.MULTILINE,
)
PYTHON_EXCEPTIONS: Final = (
    # The simulator replaces these.
    "services/shared/process/stall_detector.py",
    "services/shared/process/wall_clock.py",
    # This defines `read_uptime_ns`, which the pattern finds wherever it is used.
    "services/shared/linux/process.py",
    # Only an HTTPS handshake uses the time that this keeps, and a simulation has none.
    "services/shared/net/certificate_time.py",
    # Neither role uses these in a simulation.
    "services/shared/client/",
    "services/shared/linux/usage.py",
    "services/shared/object_storage/s3.py",
    "services/shared/operations/",
    "services/shared/profiling/",
    "services/shared/telemetry/",
)
LINUX_CALL: Final = re.compile(
    r"""["']/(?:proc|sys)\b|f"\\0\{|^\s*import ctypes|\bfcntl\.ioctl\b|\btime\.CLOCK_BOOTTIME\b"""
    r"|\bselect\.(?:epoll|POLLRDHUP)\b|\bos\.(?:sched_\w+|pipe2|memfd_create|eventfd|pidfd_open|getxattr)\b"
    r"|\bsocket\.(?:TCP_(?:INFO|KEEPIDLE|USER_TIMEOUT)|SO_P(?:EER|ASS)CRED|SCM_CREDENTIALS|SOCK_NONBLOCK|AF_NETLINK)\b",
    re.MULTILINE,
)
LINUX_CALLERS: Final = (
    "services/shared/linux/",
    # These read /proc to find out whether a browser is on this host.
    "services/monitor/console/access/",
    "services/shared/role_link/visitors/",
    # This inspects nodes through /proc, also on other hosts.
    "services/tools/upgrade/",
)


def _find_bypasses(pattern: re.Pattern[str], sources: dict[str, str], advice: str) -> dict[str, str]:
    return {
        path: f"uses {found[0].strip()}; {advice}" for path, code in sources.items() if (found := pattern.search(code))
    }


def test_engine_uses_the_host_module() -> None:
    files = paths("engine/driver/src", "engine/jetstream/src", suffix=".rs")
    checked = [path for path in files if not path.startswith(RUST_EXCEPTIONS) and "/tests" not in path]
    sources = {path: without_rust_tests(text(path)) for path in checked}
    forbid(_find_bypasses(RUST_BYPASS, sources, "use natsfleet_driver::host, or a TaskPool"))


def test_engine_keeps_linux_calls_in_one_module() -> None:
    files = paths("engine/driver/src", "engine/jetstream/src", suffix=".rs")
    # The allocator's calls are compiled only for glibc.
    checked = [path for path in files if not path.startswith(("engine/driver/src/sys/", "engine/driver/src/allocator"))]
    sources = {path: without_rust_tests(text(path)) for path in checked}
    forbid(_find_bypasses(LINUX_ONLY, sources, "wrap it in natsfleet_driver::sys"))


def test_roles_use_only_replaced_functions() -> None:
    files = paths("services/router", "services/jetstream_node", "services/shared", suffix=".py")
    sources = {path: text(path) for path in files if not path.startswith(PYTHON_EXCEPTIONS)}
    forbid(_find_bypasses(PYTHON_BYPASS, sources, "call a function of tests/simulator/host.py through its module"))


def test_linux_calls_are_in_one_package() -> None:
    sources = {path: text(path) for path in paths("services", suffix=".py") if not path.startswith(LINUX_CALLERS)}
    forbid(_find_bypasses(LINUX_CALL, sources, "move the call to services/shared/linux"))


@pytest.mark.parametrize(
    ("pattern", "code", "is_found"),
    [
        (RUST_BYPASS, "start.elapsed()", True),
        (RUST_BYPASS, "files.iter().try_for_each(File::sync_data)", True),
        (RUST_BYPASS, "host::since(start)", False),
        (PYTHON_BYPASS, "from time import monotonic", True),
        (PYTHON_BYPASS, "random.SystemRandom().random()", True),
        (PYTHON_BYPASS, "time.perf_counter_ns()", False),
        (LINUX_CALL, 'open(f"/proc/{pid}/stat")', True),
        (LINUX_CALL, "link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)", True),
        (LINUX_CALL, "# The monitor reads /proc.", False),
    ],
)
def test_rules_find_bypasses(pattern: re.Pattern[str], code: str, is_found: bool) -> None:
    assert bool(pattern.search(code)) == is_found
