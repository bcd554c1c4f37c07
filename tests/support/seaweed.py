"""A real S3 server for tests: SeaweedFS from conda-forge. It checks signatures, and its certificate is private."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import boto3
import trustme
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from heimdall_apps.stack import conda
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess
from tests.support.object_store import LOGIN

BUCKET = "recordings"
_READY_TIMEOUT_S = 180.0
_PORTS = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]


@dataclass
class Seaweed:
    """A running server with the bucket `BUCKET`.

    Attributes:
        ca: certificate of the authority that signed the server's.
    """

    process: OwnedProcess
    url: str
    ca: Path

    @property
    def env(self) -> dict[str, str]:
        """The environment variables that point an S3 client at this server."""
        return LOGIN | {"AWS_ENDPOINT_URL_S3": self.url, "AWS_CA_BUNDLE": str(self.ca)}

    @cached_property
    def client(self) -> Any:
        """A boto3 client."""
        session = boto3.Session("test", "test", region_name=LOGIN["AWS_DEFAULT_REGION"])
        config = Config(retries={"total_max_attempts": 1})
        return session.client("s3", endpoint_url=self.url, verify=str(self.ca), config=config)

    def restart(self) -> None:
        """Start the server again, after it has been killed."""
        self.process.start()
        self.process.wait_ready(self.works, _READY_TIMEOUT_S, "a stored object")

    def works(self) -> bool:
        """Return whether an object can be written and read, after creating the bucket if necessary."""
        try:
            if not self.client.list_buckets()["Buckets"]:
                self.client.create_bucket(Bucket=BUCKET)
            self.client.put_object(Bucket=BUCKET, Key="ready", Body=bytes(4096))
            self.client.get_object(Bucket=BUCKET, Key="ready")["Body"].read()
        except BotoCoreError, ClientError:
            return False
        return True


@contextmanager
def seaweed(folder: Path) -> Iterator[Seaweed]:
    """Start a server that keeps its data in `folder`, and yield it once it is ready."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / "server.pem")
    user = {"name": "test", "credentials": [{"accessKey": "test", "secretKey": "test"}], "actions": ["Admin"]}
    (folder / "users.json").write_text(json.dumps({"identities": [user]}))
    with ExitStack() as stack:
        ports = {name: stack.enter_context(PortLease.take()).port for name in _PORTS}
        options = ports | {
            "dir": folder,
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "master.peers": "none",
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 64,
            "volume.max": 32,
            "volume.minFreeSpace": 0,
            "s3": "true",
            "s3.config": folder / "users.json",
            "s3.cert.file": folder / "server.pem",
            "s3.key.file": folder / "server.pem",
            "s3.port.iceberg": 0,
        }
        program = conda.programs("seaweedfs") / "weed"
        argv = [str(program), "server", *(f"-{name}={value}" for name, value in options.items())]
        process = OwnedProcess("SeaweedFS", argv, {"PATH": os.defpath}, folder / "seaweed.log")
        server = Seaweed(process, f"https://127.0.0.1:{ports['s3.port']}", folder / "ca.pem")
        with process.serving(server.works, _READY_TIMEOUT_S, "a stored object", stop_s=0):
            yield server
