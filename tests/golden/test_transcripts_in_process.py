"""Replay the transcripts in `spec/wire` on an engine in this process, which gets its input whole and byte by byte."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.golden.stepped_router import SteppedClient, SteppedRouter
from tests.golden.transcript import CLOSE, Step, decode_bytes, match_item, parse_transcript, transcript_paths


class TranscriptPlayer:
    """Plays the steps of one transcript."""

    def __init__(self, router: SteppedRouter) -> None:
        self._router = router
        self._clients: dict[str, SteppedClient] = {}
        self._bindings: dict[str, bytes] = {}

    def play(self, step: Step) -> None:
        if step.connection not in self._clients:
            self._clients[step.connection] = self._router.connect()
        client = self._clients[step.connection]
        if step.sends:
            text = step.text
            for name, value in self._bindings.items():
                text = text.replace(f"<{name}>", value.decode())
            client.send(decode_bytes(text))
            return
        item = client.next_item()
        matches = item == b"" if step.text == CLOSE else item and match_item(step.text, item, self._bindings)
        assert matches, f"on {step.connection}\nexpected {step.text}\n   got {item!r}, with {self._bindings}"

    def expect_silence(self) -> None:
        for name, client in self._clients.items():
            item = client.next_item()
            assert not item, f"on {name}: expected no more output, got {item!r}"


@pytest.mark.parametrize("chunk_bytes", [1 << 20, 1], ids=["whole", "byte by byte"])
@pytest.mark.parametrize("path", transcript_paths(), ids=lambda path: path.stem)
def test_engine_matches_transcript(path: Path, chunk_bytes: int) -> None:
    transcript = parse_transcript(path.read_text(), name=path.name)
    player = TranscriptPlayer(SteppedRouter(transcript.config, chunk_bytes=chunk_bytes))
    for step in transcript.steps:
        player.play(step)
    player.expect_silence()
