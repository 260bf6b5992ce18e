"""Converts results to and from what is stored. A serializer reads only bytes whose signature has been verified."""

from typing import Any, Final

from .policy import Serializer
from .secret import Secret

ABSENT: Final[Any] = object()
"""The value of an id that a batch function has left out of its result."""
_ABSENT_PAYLOAD: Final = b"\x00hypercache:absent\x00"


def serialize(serializer: Serializer, secret: Secret, key: str, value: Any) -> bytes:
    """Return the bytes to store under a key."""
    payload = _ABSENT_PAYLOAD if value is ABSENT else serializer.dumps(value)
    # Django's serializer returns an integer as it is.
    return secret.sign(key, str(payload).encode() if isinstance(payload, str | int | float) else payload)


def deserialize(serializer: Serializer, secret: Secret, key: str, data: bytes) -> Any:
    """Return the value of the bytes under a key. Raises `SignatureError`, or what the serializer raises."""
    payload = secret.verify(key, data)
    return ABSENT if payload == _ABSENT_PAYLOAD else serializer.loads(payload)
