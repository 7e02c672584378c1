"""The S3 server and the mock of the backup tests."""

from tests.operations.backup.conftest import aws, s3

__all__ = ["aws", "s3"]
