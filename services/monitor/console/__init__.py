"""The console at `/ui` (ADR-0055). It is imported when somebody first opens it."""
