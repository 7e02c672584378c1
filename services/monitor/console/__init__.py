"""The console at `/ui` (`docs/design/identity.md#console-logins`). It is imported when somebody first opens it."""
