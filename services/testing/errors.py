"""The error that fails a test."""


class ServerError(AssertionError):
    """A server did not do what the test asked for, or is not in a state in which it can."""
