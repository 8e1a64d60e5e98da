"""S3 servers that others wrote, on 127.0.0.1: `moto`, and for the long suite MinIO and SeaweedFS."""

import json
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from moto.server import ThreadedMotoServer
from packages.tools import CONDA_FORGE, tool
from s3 import S3
from support import free_port, succeeds, until

CONDA_FORGE.update(minio="minio-server=2025.01.20.14.49.07", weed="seaweedfs=4.18")
READY_WITHIN_S = 120


def environment(endpoint: str) -> dict[str, str]:
    """With this, a process uses that endpoint."""
    return {"AWS_ACCESS_KEY_ID": S3.key_id, "AWS_SECRET_ACCESS_KEY": S3.secret, "AWS_ENDPOINT_URL": endpoint}


class Bucket:
    """A new bucket, as its owner sees it."""

    def __init__(self, port: int, **options: bool) -> None:
        config = Config(proxies={}, retries={"total_max_attempts": 1}, request_checksum_calculation="when_required")
        self.client = boto3.client("s3", endpoint_url=f"http://127.0.0.1:{port}", region_name="us-east-1", config=config,
                                   aws_access_key_id=S3.key_id, aws_secret_access_key=S3.secret)
        self.name = f"backups-{uuid.uuid4()}"
        self.client.create_bucket(Bucket=self.name, **options)

    def names(self, prefix: str = "") -> list[str]:
        return [found["Key"] for found in self.client.list_objects_v2(Bucket=self.name, Prefix=prefix).get("Contents", [])]

    def get(self, key: str) -> bytes:
        return self.client.get_object(Bucket=self.name, Key=key)["Body"].read()

    def put(self, key: str, content: bytes) -> None:
        self.client.put_object(Bucket=self.name, Key=key, Body=content)

    def delete(self, key: str) -> None:
        self.client.delete_object(Bucket=self.name, Key=key)


@contextmanager
def moto(_: Path) -> Iterator[int]:
    port = free_port()
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=port, verbose=False)
    server.start()
    try:
        yield port
    finally:
        server.stop()


@contextmanager
def running(command: list[str], variables: dict[str, str], port: int, scratch: Path) -> Iterator[int]:
    with (scratch / "log").open("wb") as log:
        process = subprocess.Popen(command, env={"HOME": str(scratch), **variables}, cwd=scratch, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def write() -> None:
        assert process.poll() is None, (scratch / "log").read_text()[-2000:]
        Bucket(port).put("ready", b"?" * 10_000)

    try:
        until(write, succeeds, within_s=READY_WITHIN_S, ignoring=(BotoCoreError, ClientError))
        yield port
    finally:
        process.kill()
        process.wait()


@contextmanager
def minio(scratch: Path) -> Iterator[int]:
    port = free_port()
    variables = {"MINIO_ROOT_USER": S3.key_id, "MINIO_ROOT_PASSWORD": S3.secret, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    with running([tool("minio"), "server", "--address", f"127.0.0.1:{port}", str(scratch / "data")], variables, port, scratch):
        yield port


@contextmanager
def seaweedfs(scratch: Path) -> Iterator[int]:
    port = free_port()
    user = {"name": "owner", "credentials": [{"accessKey": S3.key_id, "secretKey": S3.secret}], "actions": ["Admin"]}
    (scratch / "users.json").write_text(json.dumps({"identities": [user]}))
    others = ("master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc")
    ports = {name: free_port() for name in others}
    command = [tool("weed"), "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=16",
               "-volume.max=1000", "-s3", f"-s3.port={port}", "-s3.port.iceberg=0", "-s3.config=users.json",
               *(f"-{name}={number}" for name, number in ports.items())]
    try:
        with running(command, {}, port, scratch):
            # For 15 s after its start, it lets writes to any further bucket wait.
            until(lambda: Bucket(port).put("ready", b"?" * 10_000), succeeds, within_s=READY_WITHIN_S, ignoring=(BotoCoreError, ClientError))
            yield port
    finally:
        # It has no flag for the place of some of its sockets.
        for number in port, *ports.values():
            for socket in Path("/tmp").glob(f"seaweedfs-*-{number}.sock"):
                socket.unlink()
