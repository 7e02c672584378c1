"""The temporary files of a migration."""

import tempfile
from pathlib import Path
from unittest.mock import Mock

from natsfleet.tools.migrate import download


async def test_downloaded_stream_is_not_on_the_disk_in_plaintext(tmp_path, monkeypatch):
    content = b"secret" * (3 << 20)  # more than stays in memory

    async def write_stream(js, stream, file, *, way, after):
        file.write(content)
        file.seek(0)
        assert file.read(12) == b"secretsecret"
        return iter(())

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(download, "_download", write_stream)
    async with download.download_messages(Mock(), Mock(), ways=[download.Way.GETS]):
        has_plaintext = b"secret" in read_unnamed_file(tmp_path)
    assert not has_plaintext


def read_unnamed_file(directory: Path) -> bytes:
    (unnamed,) = [each for each in Path("/proc/self/fd").iterdir() if each.resolve().is_relative_to(directory)]
    return unnamed.read_bytes()
