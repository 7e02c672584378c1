"""Memory and CPU limit detection."""

import pytest

from natsfleet.shared.linux.process import cpu_limit, memory_bytes


@pytest.mark.parametrize(
    ("line", "file"), [("0::/pod/app", "pod/memory.max"), ("4:memory:/app", "memory/memory.limit_in_bytes")]
)
@pytest.mark.parametrize(("variable", "mebibytes"), [("", 200), ("off", 200), ("1GiB", 200), ("100MiB", 100)])
def test_lowest_memory_limit_wins(tmp_path, monkeypatch, line, file, variable, mebibytes):
    for name, text in (("proc/self/cgroup", line), (f"sys/fs/cgroup/{file}", f"{200 << 20}\n")):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setenv("GOMEMLIMIT", variable)
    assert memory_bytes(str(tmp_path)) == mebibytes << 20


@pytest.mark.parametrize(
    ("line", "files", "limit"),
    [
        ("0::/pod/app", {"pod/cpu.max": "250000 100000", "pod/app/cpu.max": "max 100000"}, 3),
        ("0::/", {"cpu.max": "10000 100000"}, 1),
        ("0::/", {"cpu.max": "9900000 100000"}, 16),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "400000", "cpu/cpu.cfs_period_us": "100000"}, 4),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 16),
    ],
)
def test_cpu_limit_follows_the_quota_and_the_cores(tmp_path, monkeypatch, line, files, limit):
    for name, text in {"proc/self/cgroup": line, **{f"sys/fs/cgroup/{name}": files[name] for name in files}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(16)))
    assert cpu_limit(str(tmp_path)) == limit
