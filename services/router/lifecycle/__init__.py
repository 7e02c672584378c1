"""The core built at startup, config reload, lame duck mode and shutdown."""
