"""The fuzzed parsers, each with its valid inputs and the step that follows it in the server."""
