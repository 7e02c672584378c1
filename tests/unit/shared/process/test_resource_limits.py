"""Memory limit detection."""

import pytest

from services.shared.process.resource_limits import memory_bytes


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
