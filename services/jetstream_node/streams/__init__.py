"""Stream configuration, validation, subjects and advisories, and the stream registry. No I/O."""
