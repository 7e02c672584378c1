"""Named objects in a directory or an S3 bucket, for backups and for the tiers of streams."""
