"""Decoding of text files as editors and shells save them. Does no I/O.

Windows editors add a byte order mark (BOM), and Windows PowerShell redirects output as UTF-16.
"""

import codecs

# UTF-32 comes first, because its little-endian mark starts with that of UTF-16.
_ENCODINGS_BY_MARK = {
    codecs.BOM_UTF32_LE: "UTF-32",
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}
_ADVICE = "save the file as UTF-8"


class TextEncodingError(ValueError):
    """The content is not text in a supported encoding. The message names the cause, but not the file."""


def decode_text(raw: bytes, *, keep_invalid_bytes: bool = False) -> str:
    """Decode UTF-8 with or without a BOM, or UTF-16 or UTF-32 with one. Line ends and spaces are left as they are.

    With `keep_invalid_bytes`, bytes that are not UTF-8 become surrogate escapes instead of raising `TextEncodingError`.
    """
    for mark, encoding in _ENCODINGS_BY_MARK.items():
        if raw.startswith(mark):
            try:
                return raw.decode(encoding)
            except UnicodeDecodeError as error:
                raise TextEncodingError(f"the file is invalid {encoding} ({error.reason}); {_ADVICE}") from None
    if _looks_like_utf16(raw):
        raise TextEncodingError(f"the file looks like UTF-16 without a byte order mark; {_ADVICE}")
    raw = raw.removeprefix(codecs.BOM_UTF8)
    try:
        return raw.decode("utf-8", "surrogateescape" if keep_invalid_bytes else "strict")
    except UnicodeDecodeError as error:
        line = raw.count(b"\n", 0, error.start) + 1
        raise TextEncodingError(f"byte 0x{raw[error.start]:02x} on line {line} is not UTF-8; {_ADVICE}") from None


def decode_trimmed_lines(raw: bytes) -> str:
    """Decode like `decode_text`, strip each line and end it with LF. For credentials, JWTs, seeds and PEM."""
    return "".join(f"{line.strip()}\n" for line in decode_text(raw).splitlines())


def _looks_like_utf16(raw: bytes) -> bool:
    """Whether the first two characters are ASCII in UTF-16 of either byte order."""
    return [byte == 0 for byte in raw[:4]] in ([False, True, False, True], [True, False, True, False])
