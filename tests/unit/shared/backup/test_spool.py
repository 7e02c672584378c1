"""The temporary file for a restore or a migration."""

from pathlib import Path

from natsfleet.shared.backup import spool


def test_spool_returns_what_was_written_and_has_no_plaintext_on_the_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(spool, "IN_MEMORY_BYTES", 1000)
    chunks = [b"secret" * count for count in (1, 7, 5000, 3, 20_000)]
    written = b"".join(chunks)
    with spool.open_spool(str(tmp_path)) as file:
        for chunk in chunks:
            file.write(chunk)
        assert file.tell() == len(written)
        for offset in (0, 70_001, 0):
            file.seek(offset)
            assert file.read(5) + file.read(1 << 20) == written[offset:]
        (unnamed,) = [each for each in Path("/proc/self/fd").iterdir() if each.resolve().is_relative_to(tmp_path)]
        stored = unnamed.read_bytes()
    assert len(stored) == len(written) and b"secret" not in stored
