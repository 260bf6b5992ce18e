"""Where backups and exports are kept: a file, standard output or input, or an S3 object."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from hypercache.errors import TransferError

if TYPE_CHECKING:
    from collections.abc import Iterator

Location = Path | str
"""A path, ``-`` or ``s3://BUCKET/KEY``. A `Path` is always a file."""

STANDARD_STREAM: Final = "-"


def source_name(location: Location) -> str:
    """Return the name of a location that is read, for messages."""
    return "standard input" if location == STANDARD_STREAM else str(location)


@contextmanager
def writing(location: Location, *, replace: bool = True) -> Iterator[BinaryIO]:
    """Open a location for writing. A file or an object is replaced only if the block succeeds.

    Raises TransferError or OSError; FileExistsError if the location exists and ``replace`` is false.
    """
    if location == STANDARD_STREAM:
        if sys.stdout.isatty():
            raise TransferError("standard output is a terminal; redirect it to a file or a pipe")
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    elif isinstance(location, str) and "://" in location:
        with _s3_object(location) as (client, bucket, key), tempfile.TemporaryFile() as file:
            found = [] if replace else client.list_objects_v2(Bucket=bucket, Prefix=key, MaxKeys=1).get("Contents", [])
            if any(each["Key"] == key for each in found):
                raise FileExistsError(location)
            yield file
            file.seek(0)
            client.upload_fileobj(file, bucket, key)
    elif not replace and Path(location).exists():
        raise FileExistsError(location)
    else:
        with _new_file(Path(location)) as new:
            yield new


@contextmanager
def reading(location: Location) -> Iterator[BinaryIO]:
    """Open a location as a seekable file. Pipes and objects are copied to a temporary file. Raises TransferError or OSError."""
    if location == STANDARD_STREAM:
        if sys.stdin.isatty():
            raise TransferError("standard input is a terminal; redirect it from a file or a pipe")
        with _copy_of(sys.stdin.buffer) as copy:
            yield copy
    elif isinstance(location, str) and "://" in location:
        with tempfile.TemporaryFile() as download:
            with _s3_object(location) as (client, bucket, key):
                client.download_fileobj(bucket, key, download)
            download.seek(0)
            yield download
    else:
        with Path(location).open("rb") as file:
            if file.seekable():
                yield file
            else:
                with _copy_of(file) as copy:
                    yield copy


@contextmanager
def _copy_of(stream: BinaryIO) -> Iterator[BinaryIO]:
    with tempfile.TemporaryFile() as file:
        shutil.copyfileobj(stream, file)
        file.seek(0)
        yield file


@contextmanager
def _s3_object(url: str) -> Iterator[tuple[Any, str, str]]:
    """Yield a client, the bucket and the key. The endpoint and the credentials come from the standard AWS settings."""
    scheme, _, rest = url.partition("://")
    bucket, _, key = rest.partition("/")
    # The URL is not repeated, because it may contain a secret.
    if scheme != "s3" or "@" in bucket or ":" in bucket or not bucket or not key or key.endswith("/"):
        raise TransferError("the only supported URL is s3://BUCKET/KEY; set the endpoint in $AWS_ENDPOINT_URL")
    try:
        import boto3
        from boto3.exceptions import Boto3Error
        from botocore.exceptions import BotoCoreError, ClientError
    except ImportError:
        raise TransferError("S3 requires boto3 (the extra s3): pip install boto3") from None
    try:
        try:
            client = boto3.Session().client("s3")
        except ValueError as error:
            raise TransferError(f"{url}: {error}") from None
        with closing(client):
            yield client, bucket, key
    except (Boto3Error, BotoCoreError, ClientError) as error:
        raise TransferError(f"{url}: {' '.join(str(error).split())}") from None


@contextmanager
def _new_file(path: Path) -> Iterator[BinaryIO]:
    """Write a file that only its owner can read. It replaces ``path`` once it is complete and on disk."""
    if path.exists() and not path.is_file():
        raise TransferError(f"{path} is not a regular file")
    descriptor, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        Path(temporary).replace(path)
    finally:
        Path(temporary).unlink(missing_ok=True)
