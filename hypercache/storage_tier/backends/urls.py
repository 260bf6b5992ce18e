"""Normalization of ``storage.url``, which may contain an unescaped password."""

import re
from collections.abc import Iterable
from typing import Final
from urllib.parse import quote, urlsplit

from hypercache.errors import ConfigurationError

_OPTIONS: Final = re.compile(r"\?\w+=")
_DELIMITERS: Final = frozenset("/?#")
_STRAY_PERCENT: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")


def server_url(url: str, schemes: Iterable[str], example: str) -> str:
    """Validate ``storage.url`` and return it with the user name and password escaped.

    Unescaped, ``redis://:a#b@host`` would end at the ``#``. Raises ConfigurationError if the URL is invalid; the message never
    contains the password.
    """
    scheme, separator, rest = url.strip().partition("://")
    if f"{scheme.lower()}{separator}" not in schemes:
        problem = "must begin with" if url else "is missing; it begins with"
        raise ConfigurationError(f"storage.url {problem} one of {', '.join(schemes)}, as in {example}")
    normalized = f"{scheme.lower()}://{_escaped(rest)}"
    try:
        parts = urlsplit(normalized)
        # Validate the port, unless there are several hosts with a port each.
        _ = "," in parts.netloc or parts.port
    except ValueError:
        raise ConfigurationError(
            f"storage.url has an invalid port; write {example}, and escape @ : / ? # in the password (%23 is #)"
        ) from None
    return normalized


def _escaped(rest: str) -> str:
    """Escape the user name and password in the part after ``://``."""
    options = _OPTIONS.search(rest)
    user = rest[: options.start() if options is not None else None].rpartition("@")[0]
    name, colon, password = _STRAY_PERCENT.sub("%25", user).partition(":")
    if not colon and set(name) & _DELIMITERS:
        # The @ is part of a path.
        return rest
    return f"{quote(name, safe='%')}{colon}{quote(password, safe='%')}{rest[len(user) :]}"
