"""In-memory configuration files for configuration tests."""

from __future__ import annotations

from collections.abc import Mapping

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import LoadedConfig, load_options
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.syntax.includes import ReadFile

FILE = "node.conf"


def make_file_reader(files: Mapping[str, str | bytes]) -> ReadFile:
    """Return a `ReadFile` that reads from a mapping."""

    def read_file(path: str) -> bytes:
        if path not in files:
            raise FileNotFoundError(2, "No such file or directory", path)
        content = files[path]
        return content if isinstance(content, bytes) else content.encode("utf-8", "surrogateescape")

    return read_file


def load(
    text: str,
    *,
    environ: Mapping[str, str] | None = None,
    files: Mapping[str, str | bytes] | None = None,
    flags: FlagOverrides | None = None,
) -> LoadedConfig:
    """Load configuration text as the server does at startup."""
    overrides = flags or FlagOverrides(config_file=FILE)
    return load_options(
        flags=overrides, environ=environ or {}, read_file=make_file_reader({FILE: text, **(files or {})})
    )


def check_syntax(text: str, *, files: Mapping[str, str | bytes], environ: Mapping[str, str] | None = None) -> str:
    """Check what `nats-server -t` checks, and return `valid DIGEST` or the report. Warnings count as errors."""
    try:
        loaded = load(text, files=files, environ=environ)
    except ConfigError as error:
        return str(error).rstrip("\n")
    return "\n".join(loaded.warnings) or f"valid {loaded.options.config_digest}"


def options(text: str, **more: Mapping[str, str | bytes]) -> Options:
    """Load configuration text and return only the options."""
    return load(text, files=more.get("files")).options
