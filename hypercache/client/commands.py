"""Command methods shared by the client, transactions and the embedded node."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hypercache.client.connection import Argument


class Commands(ABC):
    """Base class with `execute` for any command, and convenience methods for the common ones."""

    @abstractmethod
    def execute(self, *arguments: Argument) -> Deferred[Any]:
        """Run a command on the server that owns its keys.

        Args:
            arguments: the command name and its arguments, as in redis-cli: ``execute("HSET", "user:1", "name", "Ada")``. Strings
                are encoded as UTF-8.

        Returns:
            A Deferred that fires with the reply (bytes, number, list, dict or None). It fails with `hypercache.errors.CommandError`
            on an error reply, and with another `hypercache.errors.HyperCacheError` if no reply arrives.
        """

    def get(self, key: bytes | str) -> Deferred[bytes | None]:
        """Return the string value of a key, or None if the key does not exist."""
        return self.execute("GET", key)

    def set(self, key: bytes | str, value: Argument, ttl: float | None = None, *, if_new: bool = False) -> Deferred[bool]:
        """Set a key to a string value.

        Args:
            key: the key.
            value: the value. Strings are encoded as UTF-8, numbers in decimal.
            ttl: time to live in seconds; None for no expiry.
            if_new: set the key only if it does not exist (NX).

        Returns:
            A Deferred that fires with True if the key was set.
        """
        options: list[Argument] = []
        if ttl is not None:
            # Round a tiny TTL up to 1 ms, because the server rejects 0.
            options += ["PX", max(1, round(ttl * 1000)) if ttl > 0 else round(ttl * 1000)]
        if if_new:
            options.append("NX")
        return self.execute("SET", key, value, *options).addCallback(lambda reply: reply is not None)

    def delete(self, *keys: bytes | str) -> Deferred[int]:
        """Delete keys of any type and return the number deleted."""
        return self.execute("DEL", *keys)
