"""Reads a secret from the file that a setting names."""

from typing import Final

from hypercache.config.pipes import PIPES
from hypercache.config.saved_text import at_home, read_text
from hypercache.config.values import refuse

_OPTIONAL: Final = ("resp.second_password_file",)
"""These files may be missing or empty, because they have a secret only during a rotation."""


def read_secret(setting: str, path: str) -> str:
    """Return the secret in a file; empty only if it is optional. Raises ConfigurationError."""
    is_optional = setting in _OPTIONAL
    if is_optional and _is_missing(path):
        return ""
    lines = [line for line in read_text(path, setting).split("\n") if line]
    # Spaces are part of a secret, but a further line of spaces is blank.
    secret, *others = [line for line in lines if line.strip()] or lines or [""]
    if is_optional and not secret.strip():
        return ""
    if not secret or others:
        refuse(setting, path, "must contain only the secret, on one line")
    return secret


def _is_missing(path: str) -> bool:
    try:
        PIPES.read(at_home(path))
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False
