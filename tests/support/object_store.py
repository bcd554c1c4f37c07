"""A local S3-compatible server for tests, based on moto."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess

LOGIN = {
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
    "AWS_DEFAULT_REGION": "eu-south-1",
    "AWS_EC2_METADATA_DISABLED": "true",
}
READY_TIMEOUT_S = 60.0


@dataclass(frozen=True)
class ObjectStore:
    """Connection details of a running S3 server."""

    url: str

    @property
    def env(self) -> dict[str, str]:
        """The environment variables that point an S3 client at this server."""
        return LOGIN | {"AWS_ENDPOINT_URL_S3": self.url}

    @property
    def client(self) -> Any:
        """A boto3 client."""
        keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test", "region_name": "eu-south-1"}
        return boto3.client("s3", endpoint_url=self.url, config=Config(retries={"total_max_attempts": 1}), **keys)

    def make_bucket(self, name: str) -> None:
        """Create an empty bucket."""
        self.client.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": "eu-south-1"})


@contextmanager
def object_store(folder: Path) -> Iterator[ObjectStore]:
    """Start an S3 server that logs to `folder`, and yield it once it is ready."""
    with PortLease.take() as lease:
        argv = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(lease.port)]
        process = OwnedProcess("S3", argv, {**os.environ, **LOGIN}, folder / "s3.log")
        store = ObjectStore(f"http://127.0.0.1:{lease.port}")
        with process.serving(lambda: _answers(store), READY_TIMEOUT_S, "a list of buckets"):
            yield store


def _answers(store: ObjectStore) -> bool:
    try:
        store.client.list_buckets()
    except Exception:  # Not ready yet.
        return False
    return True
