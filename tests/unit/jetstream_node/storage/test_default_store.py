"""The choice between a store in the `data_dir` and one in the temporary directory."""

import os

import pytest

from natsfleet.jetstream_node.storage.default_store import choose_default_store
from natsfleet.shared.files.directory_lock import lock_directory


@pytest.fixture
def temporary(tmp_path):
    """The store of the server `n1` in the temporary directory. It has a stream."""
    store = tmp_path / "nats/jetstream"
    (store / "streams/1").mkdir(parents=True)
    (store / "lock").write_text("n1")
    (tmp_path / "data/jetstream").mkdir(parents=True)
    return store


def choose(folder, *, name="n1", is_clustered=False):
    data_dir = str(folder / "data")
    return choose_default_store(data_dir, temp_dir=str(folder), name=name, is_clustered=is_clustered)


def test_clustered_node_returns_to_the_temporary_store_only_if_it_has_not_run_without_it(tmp_path, temporary):
    assert choose(tmp_path, is_clustered=True) == ""
    (tmp_path / "data/jetstream/log").mkdir()
    with pytest.raises(ValueError, match="using one would abandon the other"):
        choose(tmp_path, is_clustered=True)


def test_store_of_another_server_is_left_alone(tmp_path, temporary):
    assert choose(tmp_path, name="n2") == str(tmp_path / "data")
    lock = lock_directory(str(temporary), holder="", timeout_s=0)
    assert choose(tmp_path) == str(tmp_path / "data")
    os.close(lock)
