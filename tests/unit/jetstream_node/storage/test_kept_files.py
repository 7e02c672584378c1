"""Files that a running node keeps in place."""

from __future__ import annotations

from natsfleet.jetstream_node.storage.kept_files import KeptFiles


def test_deletion_is_reported_once_although_a_write_has_replaced_the_file(tmp_path):
    files, reports = KeptFiles(str(tmp_path)), []
    files.write("a.json", "first")
    files.write("a.json", "second")
    (tmp_path / "a.json").unlink()
    files.write("a.json", "third")
    for _ in range(2):
        files.restore(reports.append)
    assert reports == [f"JetStream: {tmp_path / 'a.json'} is missing. It was written again"]
