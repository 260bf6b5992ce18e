"""Backups in a real S3 server: MinIO from conda-forge."""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import subprocess
import sys
import urllib.request

import pytest

from tests.conftest import PATIENCE_SECONDS, TESTS, free_port, wait_until
from tests.transfer.data import connect, contents, fill, hypercache

pytestmark = [pytest.mark.trial, pytest.mark.ecosystem]

USER, PASSWORD = "operator", "a-long-password"


def minio_program():
    prefix = TESTS.parent / ".venv" / "servers" / "minio-server"
    found = shutil.which("minio") or shutil.which("minio", path=prefix / "bin")
    if found is None:
        if shutil.which("micromamba") is None:
            pytest.skip("neither minio nor micromamba is installed")
        subprocess.run(["micromamba", "create", "-yq", "--prefix", prefix, "--channel", "conda-forge", "minio-server"], check=True)
    return found or prefix / "bin" / "minio"


@pytest.fixture
def bucket(tmp_path, monkeypatch):
    """Run a server with one bucket, and point the AWS settings at it alone."""
    import boto3

    address = f"127.0.0.1:{free_port()}"
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in {
        "AWS_ENDPOINT_URL": f"http://{address}",
        "AWS_ACCESS_KEY_ID": USER,
        "AWS_SECRET_ACCESS_KEY": PASSWORD,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "no_proxy": "127.0.0.1",
    }.items():
        monkeypatch.setenv(name, value)
    settings = {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": PASSWORD, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    command = [minio_program(), "server", "--quiet", "--address", address, tmp_path / "objects"]
    server = subprocess.Popen(command, env={"HOME": str(tmp_path), "PATH": os.environ["PATH"], **settings})

    def is_ready():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}/minio/health/cluster", timeout=5):
            return True
        return False

    try:
        wait_until(is_ready, what="minio")
        with contextlib.closing(boto3.Session().client("s3")) as client:
            client.create_bucket(Bucket="backups")
        yield "s3://backups"
    finally:
        server.kill()
        server.wait(PATIENCE_SECONDS)


def test_backup_is_saved_verified_and_restored_in_s3(bucket, start_node, monkeypatch):
    port, url = start_node().resp_port, f"{bucket}/daily/cluster.backup"
    fill(port)
    # Large enough for a multipart upload.
    connect(port).execute_command("SET", "large", random.Random(0).randbytes(10 << 20))
    before = contents(port)
    assert hypercache(port, "backup", url)["keys"] == len(before)
    assert hypercache(port, "backup", "--verify", url)["keys"] == len(before)
    connect(port).execute_command("FLUSHALL")
    hypercache(port, "restore", url)
    assert contents(port) == before

    assert "Not Found" in hypercache(port, "restore", f"{bucket}/missing", status=1)
    assert "NoSuchBucket" in hypercache(port, "backup", "s3://missing/backup", status=1)
    assert "s3://BUCKET/KEY" in hypercache(port, "backup", bucket, status=1)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    assert "SignatureDoesNotMatch" in hypercache(port, "backup", url, status=1)
    monkeypatch.setitem(sys.modules, "boto3", None)
    assert "pip install boto3" in hypercache(port, "backup", url, status=1)
