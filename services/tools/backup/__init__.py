"""`natsfleet backup` and `natsfleet restore`: incremental backups in a directory or an S3 bucket.

See `docs/design/operations.md#backups`.
"""
