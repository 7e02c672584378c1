"""Log file rotation, purging and write errors."""

from pathlib import Path

from natsfleet.shared.telemetry.logfile import LogFile, backup_suffix, surplus_backups

FIELDS = (2026, 11, 24, 9, 2, 5, 0, 0, 0)


def test_backup_suffix_is_timestamp() -> None:
    assert backup_suffix(FIELDS, nanosecond=42) == "2026.11.24.09.02.05.000000042"


def test_oldest_backups_are_purged() -> None:
    names = ["n.log", "n.log.2026.01", "n.log.2025.01", "n.log.2027.01", "n.log.txt", "other.2020"]
    assert surplus_backups(names, base="n.log", max_files=2) == ["n.log.2025.01", "n.log.2026.01"]
    assert surplus_backups(names, base="n.log", max_files=4) == []
    assert surplus_backups(names, base="n.log", max_files=0) == []


def test_rotation_starts_new_file(tmp_path: Path) -> None:
    path = tmp_path / "n.log"
    file = LogFile(str(path), rotate_at_bytes=10)
    file.write(b"0123456789")
    assert not file.is_full
    file.write(b"x")
    assert file.is_full
    backup = file.rotate("1")
    file.write(b"new\n")
    file.close()
    assert Path(backup).read_bytes() == b"0123456789x"
    assert path.read_bytes() == b"new\n"


def test_existing_content_counts_toward_limit(tmp_path: Path) -> None:
    path = tmp_path / "n.log"
    path.write_bytes(b"x" * 20)
    file = LogFile(str(path), rotate_at_bytes=10)
    assert file.is_full
    file.close()


def test_write_error_drops_line() -> None:
    file = LogFile("/dev/full")
    file.write(b"x\n")
    assert file.lost_lines == 1
    file.close()
