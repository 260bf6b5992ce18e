"""Objects in S3 or a compatible server. docs/guide/backup.md lists the permissions that each operation needs."""

from contextlib import closing, contextmanager
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from hypercache.errors import TransferError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SINGLE_REQUEST_MAX_BYTES: Final = 4 << 30
"""An object up to this size is written in one request, which leaves nothing behind if it is interrupted. S3 allows 5 GiB."""


class S3Object:
    """An object that may not exist yet. The methods raise the errors of boto3, which `s3_object` converts."""

    def __init__(self, client: Any, bucket: str, key: str) -> None:
        self._client = client
        self._address = {"Bucket": bucket, "Key": key}
        self._url = f"s3://{bucket}/{key}"
        self._is_known_new = False

    def download(self, file: BinaryIO) -> None:
        """Copy the object to a file."""
        self._client.download_fileobj(Fileobj=file, **self._address)

    def size(self) -> int:
        """Return the object's size; 0 if it does not exist, or the credentials may not read it."""
        try:
            return int(self._client.head_object(**self._address)["ContentLength"])
        except self._client.exceptions.ClientError:
            return 0

    def require_new(self) -> None:
        """Raise FileExistsError if the object is seen to exist. Write-only credentials cannot see that."""
        try:
            self._client.head_object(**self._address)
        except self._client.exceptions.ClientError as error:
            self._is_known_new = _status(error) == HTTPStatus.NOT_FOUND
        else:
            raise FileExistsError(self._url)

    def upload(self, file: BinaryIO, *, replace: bool) -> None:
        """Write a file to the object. Without ``replace``, the server refuses an existing one, which raises FileExistsError."""
        try:
            self._upload(file, {} if replace else {"IfNoneMatch": "*"})
        except self._client.exceptions.ClientError as error:
            if not replace and _status(error) == HTTPStatus.PRECONDITION_FAILED:
                raise FileExistsError(self._url) from None
            if replace or _status(error) != HTTPStatus.NOT_IMPLEMENTED:
                raise
            if not self._is_known_new:
                raise TransferError(
                    f"{self._url}: the server lacks conditional writes; allow s3:GetObject and s3:ListBucket, or write to a file"
                ) from None
            self._upload(file, {})

    def _upload(self, file: BinaryIO, condition: dict[str, str]) -> None:
        size = file.seek(0, 2)
        file.seek(0)
        if size <= SINGLE_REQUEST_MAX_BYTES:
            self._client.put_object(Body=file, **self._address, **condition)
        else:
            self._upload_parts(file, condition)

    def _upload_parts(self, file: BinaryIO, condition: dict[str, str]) -> None:
        """Upload in parallel. At any exception boto3 aborts the upload, but it ignores a failure to do so."""
        from boto3.s3.transfer import TransferConfig

        open_uploads: list[str] = []

        def on_created(parsed: dict[str, Any], **_: object) -> None:
            open_uploads.extend([parsed["UploadId"]] if "UploadId" in parsed else [])

        def on_ended(parsed: dict[str, Any], **_: object) -> None:
            if parsed.get("Error", {}).get("Code") in (None, "NoSuchUpload"):
                open_uploads.clear()

        handlers: dict[str, Callable[..., None]] = {
            # `upload_fileobj` accepts no condition.
            "before-parameter-build.s3.CompleteMultipartUpload": lambda params, **_: params.update(condition),
            "after-call.s3.CreateMultipartUpload": on_created,
            "after-call.s3.CompleteMultipartUpload": on_ended,
            "after-call.s3.AbortMultipartUpload": on_ended,
        }
        for event, handler in handlers.items():
            self._client.meta.events.register(event, handler)
        try:
            # The other transfer client emits no events.
            self._client.upload_fileobj(file, **self._address, Config=TransferConfig(preferred_transfer_client="classic"))
        except BaseException as error:
            if not open_uploads:
                raise
            cause = " ".join(str(error).split()) if isinstance(error, Exception) else "interrupted"
            raise TransferError(
                f"{self._url}: {cause}; abort the open multipart upload {open_uploads[0]}, and allow s3:AbortMultipartUpload"
            ) from None
        finally:
            for event, handler in handlers.items():
                self._client.meta.events.unregister(event, handler)


def _status(error: Any) -> int:
    return int(error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))


@contextmanager
def s3_object(url: str) -> Iterator[S3Object]:
    """Connect with the endpoint and the credentials of the standard AWS settings. Raises TransferError."""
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
            yield S3Object(client, bucket, key)
    except (Boto3Error, BotoCoreError, ClientError) as error:
        raise TransferError(f"{url}: {' '.join(str(error).split())}") from None
