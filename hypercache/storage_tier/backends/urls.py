"""The URL of a server, as people write it: with a password that is not escaped."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final
from urllib.parse import quote, urlsplit

from hypercache.errors import ConfigurationError

_OPTIONS: Final = re.compile(r"\?\w+=")
_ENDS: Final = frozenset("/?#")
_STRAY_PERCENT: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")


def server_url(url: str, schemes: Iterable[str], example: str) -> str:
    """Return the URL that ``storage.url`` means.

    What must be escaped in a user's name or password, and is not, is: ``redis://:a#b@host`` would end at the ``#``. Raises
    ConfigurationError: it is none; the text has no password in it.
    """
    scheme, mark, rest = url.strip().partition("://")
    if f"{scheme.lower()}{mark}" not in schemes:
        is_there = "must begin with" if url else "is missing; it begins with"
        raise ConfigurationError(f"storage.url {is_there} one of {', '.join(schemes)}, as in {example}")
    meant = f"{scheme.lower()}://{_escaped(rest)}"
    try:
        parts = urlsplit(meant)
        # Of several hosts each has a port.
        _ = "," in parts.netloc or parts.port
    except ValueError:
        raise ConfigurationError(
            f"storage.url has no port where one should be; write {example}, and escape what a password has of @ : / ? # (%23 is #)"
        ) from None
    return meant


def _escaped(rest: str) -> str:
    """Return what stands behind ``://`` with its user and password escaped."""
    options = _OPTIONS.search(rest)
    user = rest[: options.start() if options is not None else None].rpartition("@")[0]
    name, colon, password = _STRAY_PERCENT.sub("%25", user).partition(":")
    if not colon and set(name) & _ENDS:
        # It is a path that has an @.
        return rest
    return f"{quote(name, safe='%')}{colon}{quote(password, safe='%')}{rest[len(user) :]}"
