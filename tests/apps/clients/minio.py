"""MinIO, used by boto3."""

import contextlib
import io
import random
from functools import cached_property
from typing import Any

import boto3
import httpx
from botocore.config import Config

from apps.app import NO_EXAMPLES, REQUEST_LIMIT_S, App

BUCKET = "files"
ODD_KEYS = ("a b+c", "100%", "q?x=1&y#z", "Grüße/☃", "a%2Fb", "semi;colon", "~!*'()", "a=b,c:d@e")
MULTIPART_BYTES = 20_000_000


class Minio(App):
    """A record is an object."""

    name = "minio"
    updated = with_data = ("minio",)
    folder_in_home = "minio/data"
    console_port = 9090
    is_website = True

    @cached_property
    def s3(self) -> Any:
        options = {"signature_version": "s3v4", "s3": {"addressing_style": "path"}, "proxies": {}}
        return boto3.client(
            "s3",
            endpoint_url=self.url,
            region_name="us-east-1",
            aws_access_key_id="admin",
            aws_secret_access_key=self.passwords["ROOT_PASSWORD"],
            verify=self.authority,
            config=Config(retries={"total_max_attempts": 1}, read_timeout=REQUEST_LIMIT_S, **options),
        )

    def get(self, key: str) -> bytes:
        return self.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()

    def install(self) -> None:
        self.s3.create_bucket(Bucket=BUCKET)

    def write(self, record: str) -> None:
        self.s3.put_object(Bucket=BUCKET, Key=record, Body=record.encode() * 1000)

    def read(self) -> set[str]:
        keys = {entry["Key"] for entry in self.s3.list_objects_v2(Bucket=BUCKET, Prefix="record").get("Contents", ())}
        for key in keys:
            assert self.get(key) == key.encode() * 1000
        return keys

    def damage(self) -> None:
        for record in self.records:
            self.s3.delete_object(Bucket=BUCKET, Key=record)

    def request(self) -> None:
        self.s3.head_bucket(Bucket=BUCKET)

    def _has_console(self) -> bool:
        with contextlib.suppress(httpx.TransportError):  # its port opens a moment after the one that the node checks
            return "MinIO Console" in self.http.get(f"http://{self.host}:{self.console_port}/").text
        return False

    def try_features(self) -> None:
        self.server.wait(self._has_console, "the console")
        for key in ODD_KEYS:
            self.s3.put_object(Bucket=BUCKET, Key=key, Body=key.encode())
            presigned = self.s3.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": key})
            assert (self.get(key), self.http.get(presigned).content) == (key.encode(), key.encode())
        content = random.Random(1).randbytes(MULTIPART_BYTES)
        self.s3.upload_fileobj(io.BytesIO(content), BUCKET, "large")
        is_same = self.get("large") == content
        assert is_same
        assert self.s3.head_object(Bucket=BUCKET, Key="large")["ETag"].endswith('-3"')  # the number of parts


class MinioCluster(Minio):
    """Four servers behind nginx, each of which is healthy only together with the others."""

    name = "minio-cluster"
    projects = NO_EXAMPLES
    steps = ("deploy", "use")
    updated = with_data = ()
    folder_in_home = ""
    console_port = 9001
