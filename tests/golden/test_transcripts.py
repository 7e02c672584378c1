"""Replay each transcript in `spec/wire` byte for byte against a fresh server."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.golden.connections import TranscriptPlayer
from tests.golden.transcript import (
    decode_bytes,
    encode_bytes,
    format_transcript,
    match_item,
    parse_transcript,
    transcript_paths,
)
from tests.kit.servers import ServerKind, running_server


@pytest.mark.parametrize("path", transcript_paths(), ids=lambda path: path.stem)
async def test_server_matches_transcript(server_kind: ServerKind, path: Path) -> None:
    await replay(server_kind, path)


async def replay(server_kind: ServerKind, path: Path) -> None:
    transcript = parse_transcript(path.read_text(), name=path.name)
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(running_server(server_kind, config=transcript.config))
        player = TranscriptPlayer(server, stack)
        for step in transcript.steps:
            await (player.send(step) if step.sends else player.expect(step))
        await player.expect_silence()


@pytest.mark.parametrize("path", transcript_paths(), ids=lambda path: path.stem)
def test_transcript_is_commented_and_canonical(path: Path) -> None:
    text = path.read_text()
    assert text.startswith("# ")
    assert format_transcript(list(parse_transcript(text, name=path.name).lines)) == text


def test_escapes_round_trip() -> None:
    data = bytes(range(256)) + "é<x>\\".encode()
    assert decode_bytes(encode_bytes(data)) == data


def test_placeholder_binds_on_first_match() -> None:
    bindings: dict[str, bytes] = {}
    assert match_item(r"MSG <reply> 1 <reply> 0\r\n", b"MSG a.b 1 a.b 0\r\n", bindings)
    assert not match_item(r"MSG x 1 <reply> 0\r\n", b"MSG x 1 other 0\r\n", bindings)
    assert match_item(r"MSG x 1 <reply> 0\r\n", b"MSG x 1 a.b 0\r\n", bindings)


def test_info_placeholder_matches_any_object() -> None:
    assert match_item(r"INFO <info>\r\n", b'INFO {"a":{"b":1}} \r\n', {})
    assert not match_item(r"INFO <info>\r\n", b"INFO nonsense\r\n", {})


def test_invalid_line_error_includes_position() -> None:
    with pytest.raises(ValueError, match="x:2"):
        parse_transcript("# why\nnonsense", name="x")
