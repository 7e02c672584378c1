"""Send the `>>` lines of transcripts to nats-server and record its responses.

    python -m tests.golden.record [FILE ...]        (default: all of spec/wire)

Expectations that still match are left unchanged, which preserves placeholders. Review the diff before committing: both
servers are tested against the result.
"""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import trio

from tests.golden.connections import TranscriptPlayer
from tests.golden.transcript import (
    CLOSE,
    Step,
    Transcript,
    encode_bytes,
    format_transcript,
    match_item,
    parse_transcript,
    transcript_paths,
)
from tests.kit.servers import ServerKind, running_server


async def record(path: Path) -> bool:
    """Re-record one file and return whether it changed."""
    before = path.read_text()
    transcript = parse_transcript(before, name=path.name)
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(running_server(ServerKind.NATS_SERVER, config=transcript.config))
        after = format_transcript(await replay(transcript, TranscriptPlayer(server, stack)))
    path.write_text(after)
    return after != before


async def replay(transcript: Transcript, player: TranscriptPlayer) -> list[Step | str]:
    """Return the transcript's lines with newly recorded expectations after each send."""
    lines: list[Step | str] = []
    for position, line in enumerate(transcript.lines):
        if isinstance(line, str):
            lines.append(line)
        elif line.sends:
            lines.append(line)
            await player.client(line.connection)
            await player.send(line)
            old = expectations_after(transcript, position)
            for name, item in await player.drain():
                lines.append(build_expectation(name, item, old, player.bindings))
    return lines


def expectations_after(transcript: Transcript, position: int) -> list[Step]:
    """Return the existing expectations between the line at `position` and the next send."""
    steps: list[Step] = []
    for line in transcript.lines[position + 1 :]:
        if isinstance(line, Step):
            if line.sends:
                break
            steps.append(line)
    return steps


def build_expectation(name: str, item: bytes, old: list[Step], bindings: dict[str, bytes]) -> Step:
    """Build the expectation for a received item, reusing an existing one if it still matches."""
    text = CLOSE if not item else "INFO <info>\\r\\n" if item.startswith(b"INFO ") else encode_bytes(item)
    for step in old:
        if step.connection == name and step.text != CLOSE and item and match_item(step.text, item, bindings):
            text = step.text
            break
    return Step(connection=name, sends=False, text=text)


def main() -> None:
    """Record the files given on the command line, or all transcripts."""
    paths = [Path(argument) for argument in sys.argv[1:]] or transcript_paths()
    for path in paths:
        changed = trio.run(partial(record, path))
        print(f"{'changed  ' if changed else 'unchanged'} {path}")


if __name__ == "__main__":
    main()
