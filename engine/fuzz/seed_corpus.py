"""Generate the seed corpus for the fuzz targets from the transcripts in `spec/wire` and the `*_seeds` modules.

Run `python -m engine.fuzz.seed_corpus` from the repository root.

Files added by a fuzzer are kept. Seeds are named after their transcript and connection.
"""

from __future__ import annotations

from pathlib import Path

from engine.fuzz.backup_seeds import backup_seeds
from engine.fuzz.link_seeds import link_seeds
from engine.fuzz.mqtt_seeds import mqtt_seeds
from engine.fuzz.raft_seeds import raft_seeds
from tests.golden.transcript import Transcript, decode_bytes, parse_transcript, transcript_paths
from tests.kit.s2 import encode_uncompressed

CORPUS = Path(__file__).parent / "corpus"
S2_CAPTURES = Path(__file__).parent.parent / "core" / "tests" / "behaviour" / "s2"
CLIENTS = 4
CHUNK_BYTES = 255
OPTION_FLAGS = b"\x0c"
MASK = b"\x11\x22\x33\x44"


def extract_sends(transcript: Transcript) -> list[tuple[str, bytes]]:
    """Return the connection name and data of each send, in order."""
    return [(step.connection, decode_bytes(step.text)) for step in transcript.steps if step.sends]


def build_feed_program(steps: list[tuple[str, bytes]]) -> bytes:
    """Encode the sends as `engine_feed` instructions. All clients read after each send."""
    names = sorted({name for name, _ in steps})
    program = b""
    for name, data in steps:
        client = names.index(name) % CLIENTS
        for start in range(0, len(data), CHUNK_BYTES):
            chunk = data[start : start + CHUNK_BYTES]
            program += bytes([client, len(chunk)]) + chunk
        program += b"".join(bytes([reader | 5 << 2, 255]) for reader in range(CLIENTS))
    return program


def encode_frame(data: bytes) -> bytes:
    """Return `data` as one masked binary WebSocket frame."""
    size = bytes([0x80 | len(data)]) if len(data) < 126 else b"\xfe" + len(data).to_bytes(2, "big")
    return b"\x82" + size + MASK + bytes(byte ^ MASK[at % 4] for at, byte in enumerate(data))


def main() -> None:
    """Write the seeds for all targets."""
    captures = sorted(S2_CAPTURES.glob("*.s2"))
    if not captures:
        raise SystemExit(f"no S2 captures (*.s2) in {S2_CAPTURES}")
    for target in ("client_parser", "engine_feed", "mqtt_feed", "mqtt_parser", "s2_reader", "ws_decode"):
        (CORPUS / target).mkdir(parents=True, exist_ok=True)
    for path in transcript_paths():
        steps = extract_sends(parse_transcript(path.read_text(), name=path.name))
        (CORPUS / "engine_feed" / f"dialogue-{path.stem}").write_bytes(build_feed_program(steps))
        for name in sorted({name for name, _ in steps}):
            sent = [data for connection, data in steps if connection == name]
            (CORPUS / "client_parser" / f"dialogue-{path.stem}-{name}").write_bytes(OPTION_FLAGS + b"".join(sent))
        framed = b"".join(encode_frame(data) for _, data in steps)
        s2_stream = b"".join(encode_uncompressed(data) for _, data in steps)
        (CORPUS / "s2_reader" / f"dialogue-{path.stem}").write_bytes(b"\x06\x01" + s2_stream)
        (CORPUS / "ws_decode" / f"dialogue-{path.stem}").write_bytes(b"\x00\x07" + framed)
    for seed in mqtt_seeds():
        (CORPUS / "mqtt_parser" / seed.name).write_bytes(seed.packets)
        (CORPUS / "mqtt_feed" / seed.name).write_bytes(seed.program)
    for path in captures:
        (CORPUS / "s2_reader" / path.stem).write_bytes(b"\xff\x40" + path.read_bytes())
    generated = {"backup_archive": backup_seeds(), "link_feed": link_seeds(), "raft_packets": raft_seeds()}
    for target, seeds in generated.items():
        (CORPUS / target).mkdir(exist_ok=True)
        for name, data in seeds.items():
            (CORPUS / target / name).write_bytes(data)


if __name__ == "__main__":
    main()
