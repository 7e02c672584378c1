"""Configuration loading. `load` is the entry point for startup, reload and `-t`.

- `syntax`: parses nats.conf into a map of values with source positions.
- `fallbacks`: chooses how to read JSON.
- `schema`: converts that map to options and collects errors.
- `options`: the frozen option records.
- `jwt`: converts account JWTs to account options.
- `flags`, `defaults`: apply command-line flags and default values.
- `validation`: checks for conflicting options (not run by `-t`).
- `reload`: compares two configurations.

The environment and the file reader are passed in as arguments. Every nats-server option is either parsed or rejected
with a reason. Invalid input raises only `ConfigError`, and messages never include secrets. Modules for optional blocks
are imported lazily to keep startup fast.
"""
