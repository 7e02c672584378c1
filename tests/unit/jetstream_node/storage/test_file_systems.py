"""Which file systems cause a warning at start-up, and how the store's one is found."""

from __future__ import annotations

import pytest

from natsfleet.jetstream_node.storage.directory import describe_limits
from natsfleet.shared.linux.mounts import Mount, parse_mount

MOUNTINFO = r"""22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
220 22 0:40 / /my\040-\040data rw,relatime shared:7 master:2 - nfs4 host:/my\040export rw,vers=4.2
221 220 0:41 / /my\040-\040data rw - tmpfs  rw,size=64k
"""


@pytest.mark.parametrize("kind", ["ext4", "xfs", "overlay", "unheard-of"])
def test_file_system_without_known_limits_causes_no_warning(kind: str) -> None:
    assert describe_limits(Mount(kind, frozenset({"rw", "barrier=1"}))) == ""


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        *((kind, ["file locks"]) for kind in ("nfs", "nfs4", "cifs", "9p", "virtiofs", "fuse", "fuse.sshfs")),
        ("tmpfs", ["host restarts"]),
        ("ramfs", ["host restarts"]),
        ("vfat", ["power failure"]),
        ("zfs", ["full disk", "secure delete"]),
        ("btrfs", ["secure delete"]),
    ],
)
def test_warning_names_each_guarantee_that_does_not_hold(kind: str, expected: list[str]) -> None:
    for limit, words in zip(describe_limits(Mount(kind)).split("; "), expected, strict=True):
        assert words in limit


@pytest.mark.parametrize(("kind", "option"), [("ext4", "nobarrier"), ("overlay", "volatile")])
def test_mount_option_that_disables_flushes_is_named(kind: str, option: str) -> None:
    assert f"option {option} lets a power failure" in describe_limits(Mount(kind, frozenset({"rw", option})))


@pytest.mark.parametrize(
    ("fdinfo", "expected"),
    [
        ("pos:\t0\nmnt_id:\t22\nino:\t220\n", Mount("ext4", frozenset({"rw"}))),
        ("mnt_id:\t220\n", Mount("nfs4", frozenset({"rw", "vers=4.2"}))),
        ("mnt_id:\t221\n", Mount("tmpfs", frozenset({"rw", "size=64k"}))),
        ("mnt_id:\t2\n", None),
        ("pos:\t0\n", None),
    ],
)
def test_mount_is_found_by_its_id(fdinfo: str, expected: Mount | None) -> None:
    assert parse_mount(fdinfo=fdinfo, mountinfo=MOUNTINFO) == expected
