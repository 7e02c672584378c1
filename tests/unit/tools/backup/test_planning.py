"""The order of a backup's streams, and the chunks that it writes again."""

from natsfleet.shared.backup.consumers import ConsumerState, SavedConsumer
from natsfleet.shared.wire.jetstream_values import SequencePair
from natsfleet.tools.backup.manifest import Chunk, StreamBackup
from natsfleet.tools.backup.planning import SMALL_CHUNKS_MAX, find_rewrites, order_streams


def stream(name, *, account="A", letters_to=None, **config):
    state = ConsumerState(SequencePair(0, 0), SequencePair(0, 0))
    consumers = {"C": SavedConsumer({"metadata": {"natsfleet.dead_letter.stream": letters_to}}, state)}
    return StreamBackup(account=account, name=name, config=config, created="", consumers=consumers)


def order(*streams):
    return [[f"{key.account}.{key.stream}" for key in group] for group in order_streams(streams)]


def test_stream_comes_after_those_that_it_takes_messages_from():
    assert order(
        stream("MIRROR", mirror={"name": "ALL"}),
        stream("ALL", sources=[{"name": "DEAD"}, {"name": "MISSING"}]),
        stream("DEAD"),
        stream("JOBS", letters_to="DEAD"),
        stream("LOCAL", account="B", mirror={"name": "JOBS"}),
        stream("JOBS", account="C", mirror={"name": "JOBS", "external": {"api": "A.API"}}),
    ) == [["A.JOBS", "B.LOCAL"], ["A.DEAD", "C.JOBS"], ["A.ALL"], ["A.MIRROR"]]


def test_cycle_is_cut():
    ring = [stream(name, sources=[{"name": origin}]) for name, origin in ("XY", "YZ", "ZX")]
    assert sorted(order(*ring)) == [["A.X"], ["A.Y"], ["A.Z"]]


def rewrites(*shapes):
    """Each shape is a chunk's size and how many of its 100 messages are left. Return indexes of chunks."""
    chunks = [
        Chunk(name="", first=index, last=index, messages=100, plain_bytes=size, stored_bytes=size)
        for index, (size, _) in enumerate(shapes)
    ]
    return [[chunk.first for chunk in series] for series in find_rewrites(chunks, lambda first, _: shapes[first][1])]


def test_only_mostly_deleted_chunks_are_written_again():
    assert rewrites(*((8 << 20, left) for left in (100, 24, 1, 25, 99, 10))) == [[1, 2], [5]]


def test_small_chunks_are_joined_once_there_are_many():
    large, small = (8 << 20, 100), (1000, 100)
    assert rewrites(large, *[small] * (SMALL_CHUNKS_MAX - 1), large, small) == []
    assert rewrites(large, *[small] * SMALL_CHUNKS_MAX) == [list(range(1, SMALL_CHUNKS_MAX + 1))]
