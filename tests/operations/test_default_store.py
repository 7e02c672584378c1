"""Where a node with a `data_dir` and no `store_dir` keeps its streams."""

import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.operations.host import message_count, nats, until_healthy
from tests.operations.plain_cluster import background

DATA_DIR = "fleet { data_dir: data }"
COMMAND = [Path(sys.prefix, "bin/natsfleet"), "server", "-c", "node.conf"]


@contextmanager
def node(folder, settings, temporary="tmp"):
    (folder / temporary).mkdir(exist_ok=True)
    (folder / "node.conf").write_text(f"http: 8222\njetstream: enabled\n{settings}")
    with background(COMMAND, folder / "node.log", TMPDIR=f"{folder}/{temporary}"):
        until_healthy([8222])
        yield


def add_message():
    nats("stream", "add", "S", "--subjects=s", "--defaults")
    nats("publish", "--jetstream", "s", "kept")


def test_streams_outlive_the_temporary_directory(host, tmp_path):
    with node(tmp_path, DATA_DIR):
        add_message()
    shutil.rmtree(tmp_path / "tmp")
    with node(tmp_path, DATA_DIR):
        assert message_count("S") == 1


def test_store_in_the_temporary_directory_is_used_until_it_is_moved(host, tmp_path):
    with node(tmp_path, ""):
        add_message()
    with node(tmp_path, DATA_DIR):
        assert message_count("S") == 1
    assert f"move {tmp_path}/tmp/nats/jetstream to data/jetstream" in (tmp_path / "node.log").read_text()
    (tmp_path / "tmp/nats/jetstream").rename(tmp_path / "data/jetstream")
    with node(tmp_path, DATA_DIR):
        assert message_count("S") == 1


def test_start_with_another_temporary_directory_abandons_no_store(host, tmp_path):
    with node(tmp_path, ""):
        add_message()
    with node(tmp_path, DATA_DIR, temporary="other"):
        assert (tmp_path / "data/jetstream/node.json").exists()
    with node(tmp_path, DATA_DIR):
        assert message_count("S") == 1

    with node(tmp_path, DATA_DIR, temporary="other"):
        add_message()
    with background(COMMAND, tmp_path / "refused.log", TMPDIR=f"{tmp_path}/tmp") as refused:
        assert refused.wait(30) != 0
    assert f"both data/jetstream and {tmp_path}/tmp/nats/jetstream may be" in (tmp_path / "refused.log").read_text()
