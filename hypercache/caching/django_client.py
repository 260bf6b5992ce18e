"""The commands of the Django backend. They sign each value that they write, and verify each value that they read."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import batched
from types import SimpleNamespace
from typing import Any, Final

from redis.backoff import FullJitterBackoff
from redis.client import NEVER_DECODE
from redis.exceptions import ResponseError, WatchError
from redis.retry import Retry

from .limits import CLEAR_BATCH_COUNT, INCREMENT_PAUSE_MAX_SECONDS, INCREMENT_PAUSE_MIN_SECONDS, INCREMENT_RETRIES_COUNT
from .requests import is_wrong_type
from .secret import Secret, SignatureError
from .values import deserialize, serialize

try:
    from django.core.cache.backends.redis import RedisCacheClient
except ModuleNotFoundError:
    # Documentation tools import this module without Django.
    RedisCacheClient = object

_UNDECODED: Final = {NEVER_DECODE: True}


class SigningClient(RedisCacheClient):  # type: ignore[misc]
    """Django's client for signed values. A key whose value has a wrong signature counts as missing."""

    _serializer: Any

    def __init__(self, secret: Secret, servers: list[str], **options: Any) -> None:
        super().__init__(servers, **options)
        self._secret = secret
        # A serializer does not get the key. So the inherited methods only pass on what this class has serialized.
        self.serializer, self._serializer = self._serializer, SimpleNamespace(dumps=bytes)

    def get(self, key: str, default: Any) -> Any:
        """Return the value of a key, or ``default``."""
        try:
            return deserialize(self.serializer, self._secret, key, self._read(key) or b"")
        except SignatureError:
            return default

    def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Return the values of the keys that have one."""
        values, keys = {}, list(keys)
        replies = self.get_client().execute_command("MGET", *keys, **_UNDECODED) if keys else []
        for key, data in zip(keys, replies, strict=True):
            with suppress(SignatureError):
                values[key] = deserialize(self.serializer, self._secret, key, data or b"")
        return values

    def has_key(self, key: str) -> bool:
        """Return whether a key has a value."""
        return self._is_signed(key, self._read(key) or b"")

    def set(self, key: str, value: Any, timeout: int | None) -> None:
        """Store a value."""
        super().set(key, self._serialize(key, value), timeout)

    def set_many(self, data: Mapping[str, Any], timeout: int | None) -> None:
        """Store several values."""
        super().set_many({key: self._serialize(key, value) for key, value in data.items()}, timeout)

    def add(self, key: str, value: Any, timeout: int | None) -> bool:
        """Store a value unless the key has one, and return whether it was stored."""
        data = self._serialize(key, value)
        if super().add(key, data, timeout):
            return True
        old = self._read(key, write=True)
        if old is None or self._is_signed(key, old):
            return False
        expiry = () if timeout is None else ("EX", timeout) if timeout else ("PXAT", 1)
        return bool(self.get_client(key, write=True).execute_command("SET", key, data, "IFEQ", old, *expiry))

    def incr(self, key: str, delta: int) -> Any:
        """Add to a value atomically, and return the sum. Raises ValueError if the key has no value."""
        pauses = FullJitterBackoff(INCREMENT_PAUSE_MAX_SECONDS, INCREMENT_PAUSE_MIN_SECONDS)
        retry = Retry(pauses, INCREMENT_RETRIES_COUNT, (WatchError,))
        return retry.call_with_retry(partial(self._try_incr, key, delta), lambda _: None)

    def _try_incr(self, key: str, delta: int) -> Any:
        client = self.get_client(key, write=True)
        pipeline = client.pipeline(transaction=False)
        pipeline.execute_command("MGET", key, **_UNDECODED)
        pipeline.execute_command("HYPERCACHE.TAG", "LIST", key, **_UNDECODED)
        (old,), tags = pipeline.execute()
        try:
            value = deserialize(self.serializer, self._secret, key, old or b"") + delta
        except SignatureError:
            raise ValueError(f"Key '{key}' not found.") from None
        tagging = ("TAGS", len(tags), *tags) if tags else ()
        if not client.execute_command("SET", key, self._serialize(key, value), "IFEQ", old, "KEEPTTL", *tagging):
            raise WatchError(f"{key} was not incremented, because other clients keep changing it")
        return value

    def delete_matching(self, pattern: str) -> None:
        """Delete the keys that match a pattern of SCAN."""
        client = self.get_client(write=True)
        for keys in batched(client.scan_iter(pattern, CLEAR_BATCH_COUNT), CLEAR_BATCH_COUNT, strict=False):
            client.delete(*keys)

    def _read(self, key: str, *, write: bool = False) -> bytes | None:
        """Return the stored bytes of a key, if it is a string."""
        try:
            data: bytes | None = self.get_client(key, write=write).execute_command("GET", key, **_UNDECODED)
        except ResponseError as error:
            if not is_wrong_type(error):
                raise
            return None
        return data

    def _serialize(self, key: str, value: Any) -> bytes:
        return serialize(self.serializer, self._secret, key, value)

    def _is_signed(self, key: str, data: bytes) -> bool:
        try:
            self._secret.verify(key, data)
        except SignatureError:
            return False
        return True
