"""Backups in a real S3 server: MinIO from conda-forge."""

import contextlib
import json
import os
import random
import shutil
import signal
import subprocess
import sys

import pytest
import redis

from hypercache.errors import TransferError
from hypercache.transfer.backups import s3
from hypercache.transfer.backups.locations import writing
from tests.conftest import PATIENCE_SECONDS, TESTS, free_port, wait_until
from tests.http_pages import read_page
from tests.transfer.data import connect, contents, fill, hypercache
from tests.transfer.test_cluster import start_cluster
from tests.transfer.test_interruptions import SIGNALS, run_patched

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
        "AWS_DEFAULT_REGION": "us-east-1",
        "no_proxy": "127.0.0.1",
    }.items():
        monkeypatch.setenv(name, value)
    settings = {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": PASSWORD, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    command = [minio_program(), "server", "--quiet", "--address", address, tmp_path / "objects"]
    server = subprocess.Popen(command, env={"HOME": str(tmp_path), "PATH": os.environ["PATH"], **settings})

    def is_ready():
        with contextlib.suppress(OSError):
            read_page(f"http://{address}/minio/health/cluster", 5)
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


@pytest.fixture
def operator(bucket):
    """Return a client with all permissions."""
    import boto3

    with contextlib.closing(boto3.Session().client("s3")) as client:
        yield client


@pytest.fixture
def allow(operator, monkeypatch):
    """Return a function that replaces the credentials by some that allow only the given actions on objects."""
    import boto3

    def allow(*actions):
        statement = {"Effect": "Allow", "Action": [f"s3:{each}" for each in actions], "Resource": ["arn:aws:s3:::backups/*"]}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        role = sts.assume_role(RoleArn="arn:minio:iam:::role/any", RoleSessionName="test", Policy=policy)["Credentials"]
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", role["AccessKeyId"])
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", role["SecretAccessKey"])
        monkeypatch.setenv("AWS_SESSION_TOKEN", role["SessionToken"])

    with contextlib.closing(boto3.Session().client("sts")) as sts:
        yield allow


def stored(operator, key):
    return operator.get_object(Bucket="backups", Key=key)["Body"].read()


def open_uploads(operator, key):
    return [each["UploadId"] for each in operator.list_multipart_uploads(Bucket="backups", Prefix=key).get("Uploads", [])]


def refuses(port, store):
    try:
        connect(port, store, retry=None).execute_command("DBSIZE")
    except redis.RedisError:
        return True
    return False


def test_each_job_needs_only_the_permission_in_the_guide(bucket, allow, start_node):
    first, second = start_cluster(start_node, 2)
    port = first.resp_port
    connect(port).execute_command("SET", "kept", "v")
    allow("PutObject")
    for job in ("backup", "backup", "export"):
        assert hypercache(port, job, f"{bucket}/{job}")["keys"] == 1
    assert "Forbidden" in hypercache(port, "backup", "--verify", f"{bucket}/backup", status=1)
    connect(port).execute_command("HYPERCACHE.STORE", "CREATE", "accounts", "LEVEL", "raft")
    second.kill()
    wait_until(lambda: refuses(port, "accounts"))
    assert "saved only the copies" in str(hypercache(port, "backup", f"{bucket}/emergency", status=3)["notes"])
    allow("GetObject")
    assert hypercache(port, "backup", "--verify", f"{bucket}/emergency")["keys"] == 1
    assert hypercache(start_node().resp_port, "restore", f"{bucket}/backup")["keys"] == 1


def write(url, data, **options):
    with writing(url, **options) as file:
        file.write(data)


@pytest.mark.parametrize("size", [10, 9 << 20])
def test_write_only_credentials_never_replace_an_object_in_an_emergency(bucket, operator, allow, monkeypatch, size):
    monkeypatch.setattr(s3, "SINGLE_REQUEST_MAX_BYTES", 100)
    allow("PutObject", "AbortMultipartUpload")
    write(f"{bucket}/key", b"a" * size, replace=False)
    with pytest.raises(FileExistsError):
        write(f"{bucket}/key", b"b" * size, replace=False)
    assert (stored(operator, "key") == b"a" * size, open_uploads(operator, "key")) == (True, [])


def test_server_without_conditional_writes_gets_only_an_object_that_is_seen_to_be_new(bucket, operator, allow, monkeypatch):
    from botocore.awsrequest import AWSResponse
    from botocore.handlers import BUILTIN_HANDLERS

    def refuse(params, **_):
        error = {"Error": {"Code": "NotImplemented"}, "ResponseMetadata": {"HTTPStatusCode": 501}}
        return (AWSResponse("", 501, {}, None), error) if "If-None-Match" in params["headers"] else None

    monkeypatch.setattr("botocore.handlers.BUILTIN_HANDLERS", [*BUILTIN_HANDLERS, ("before-call.s3.PutObject", refuse)])
    write(f"{bucket}/key", b"first", replace=False)
    with pytest.raises(FileExistsError):
        write(f"{bucket}/key", b"second", replace=False)
    allow("PutObject")
    with pytest.raises(TransferError, match="lacks conditional writes"):
        write(f"{bucket}/key", b"third", replace=False)
    assert stored(operator, "key") == b"first"


SIGNAL_AFTER_A_PART = """
import threading
from botocore.handlers import BUILTIN_HANDLERS
from s3transfer.futures import TransferCoordinator
from hypercache.transfer.backups import s3

s3.SINGLE_REQUEST_MAX_BYTES = 0
cancelled, cancel = threading.Event(), TransferCoordinator.cancel
TransferCoordinator.cancel = lambda *arguments: (cancel(*arguments), cancelled.set())

def interrupt(**_):
    for _ in range(2):
        signal.pthread_kill(threading.main_thread().ident, NUMBER)
        cancelled.wait(60)

BUILTIN_HANDLERS.append(("after-call.s3.UploadPart", interrupt))
"""


def test_signal_aborts_the_multipart_upload_or_names_it(bucket, operator, allow, start_node):
    port = start_node().resp_port
    connect(port).execute_command("SET", "large", random.Random(0).randbytes(9 << 20))
    write(f"{bucket}/key", b"older")
    allow("PutObject", "AbortMultipartUpload")
    for job, (number, status) in zip(("backup", "export", "backup"), SIGNALS.items(), strict=True):
        assert run_patched(SIGNAL_AFTER_A_PART, number, port, job, f"{bucket}/key").returncode == status
        assert (stored(operator, "key"), open_uploads(operator, "key")) == (b"older", [])
    allow("PutObject")
    done = run_patched(SIGNAL_AFTER_A_PART, signal.SIGTERM, port, "backup", f"{bucket}/key")
    (upload,) = open_uploads(operator, "key")
    assert (done.returncode, f"interrupted; abort the open multipart upload {upload}" in done.stderr) == (1, True)
