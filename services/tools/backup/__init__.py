"""`natsfleet backup` and `natsfleet restore`: incremental backups in a directory or an S3 bucket (ADR-0058)."""
