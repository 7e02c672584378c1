"""The temporary file for a restore or a migration. No plaintext reaches the disk, as an encrypted store promises."""

from __future__ import annotations

import io
import os
import tempfile
from typing import IO, TYPE_CHECKING, Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

IN_MEMORY_BYTES: Final = 16 << 20
_KEY_BYTES: Final = 32
_BLOCK_BYTES: Final = 16


def open_spool(directory: str | None = None) -> IO[bytes]:
    """Return a file without a name, which moves from memory to `directory`, or else to `TMPDIR`, when it grows.

    Write each byte only once.
    """
    return io.BufferedRandom(EncryptedFile(tempfile.SpooledTemporaryFile(max_size=IN_MEMORY_BYTES, dir=directory)))


class EncryptedFile(io.RawIOBase):
    """Encrypts `file` with AES in counter mode, under a random key that only this object has."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._key = algorithms.AES(os.urandom(_KEY_BYTES))

    def _apply_key_stream(self, data: bytes, *, offset: int) -> bytes:
        block, skipped_bytes = divmod(offset, _BLOCK_BYTES)
        key_stream = Cipher(self._key, modes.CTR(block.to_bytes(_BLOCK_BYTES))).encryptor()
        key_stream.update(bytes(skipped_bytes))
        return key_stream.update(data)

    def write(self, data: ReadableBuffer, /) -> int:
        return self._file.write(self._apply_key_stream(bytes(data), offset=self._file.tell()))

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        target, offset = memoryview(buffer), self._file.tell()
        data = self._apply_key_stream(self._file.read(len(target)), offset=offset)
        target[: len(data)] = data
        return len(data)

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        return self._file.seek(offset, whence)

    def readable(self) -> bool:
        return True

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def close(self) -> None:
        super().close()
        self._file.close()
