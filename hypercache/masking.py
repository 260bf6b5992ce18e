"""Masks secrets in what people see: settings, error messages and representations of objects."""

import re
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

    import msgspec

MASK: Final = "(redacted)"

_SCHEME: Final = re.compile(r"\s*[A-Za-z][\w+.-]*://")
_OPTION_VALUE: Final = re.compile(r"(?<==)[^&]+")
_SENSITIVE_NAME: Final = r"(?:password|passwd|passphrase|pwd|secret|token|(?:api|access|account|secret|private)[_-]?key)s?"
_SECRET_OPTION: Final = re.compile(rf"{_SENSITIVE_NAME}\s*=", re.IGNORECASE)
_NOT_A_LOGIN: Final = re.compile(r"\s*(?:[A-Za-z]:\\|(?:unix|ssl|tls|tcp6?|systemd):(?!//))")
"""The start of a Windows path or a Twisted endpoint, which may have a colon and an @ too."""
_TOKEN: Final = re.compile(rb"eyJ[\w-]{10}|(?<![\w-])e[wy][\w-]{10,2000}\.e[wy][\w-]{10}")
"""The start of a JSON Web Token: JSON objects in base64, with or without white space."""

_WHOLE_TOKEN: Final = re.compile(rb"(?:%b)\S*" % _TOKEN.pattern)
_LONG_WORD: Final = re.compile(rb"[\w+/~-]{20,200}")
_CLASS_CHANGE: Final = re.compile(rb"[a-z](?=[A-Z\d])|[A-Z](?=\d)|\d(?=[A-Za-z])")


def has_token(text: bytes) -> bool:
    """Return whether a text contains a JSON Web Token."""
    return _TOKEN.search(text) is not None


def without_tokens(text: bytes) -> bytes:
    """Return a text with each JSON Web Token masked."""
    return _WHOLE_TOKEN.sub(MASK.encode(), text)


def looks_random(text: bytes) -> bool:
    """Return whether a text may contain an opaque token: a long word that often changes between digits and the cases of letters."""
    return any(len(_CLASS_CHANGE.findall(word)) >= max(4, len(word) // 8) for word in _LONG_WORD.findall(text))


def is_secret_name(name: str) -> bool:
    """Return whether a name, such as ``api_key`` or ``db_password``, says that its value is a secret."""
    return re.search(f"{_SENSITIVE_NAME}$", name, re.IGNORECASE) is not None


def masked(text: str) -> str:
    """Return a value without the secrets that its form reveals: those in a URL or a connection string, or a private key."""
    if "PRIVATE KEY-----" in text:
        return MASK
    shown = _masked_url(text)
    # Connection strings quote and separate their values in many ways, so the secret may reach to the end.
    option = next((each for each in _SECRET_OPTION.finditer(shown) if not shown.startswith(MASK, each.end())), None)
    return shown if option is None else shown[: option.end()] + MASK


def _masked_url(text: str) -> str:
    scheme = _SCHEME.match(text)
    start = scheme.end() if scheme else 0
    # A password may contain any character, so it ends at the last @.
    login, at, location = text[start:].rpartition("@")
    user, colon, _ = login.partition(":")
    if not scheme and (not colon or "/" in user or _NOT_A_LOGIN.match(text)):
        return text
    if "=" in login.partition("?")[2]:
        # The @ may be in an option, whose value then goes on after it.
        return text[:start] + MASK
    location, mark, options = location.partition("?")
    # A login without a colon may be a token.
    login = f"{user}:{MASK}" if colon else MASK if at else ""
    return f"{text[:start]}{login}{at}{location}{mark}{_OPTION_VALUE.sub(MASK, options)}"


def masked_value(value: Any, *, is_secret: bool = False) -> Any:
    """Return a setting's value for display. An empty secret stays empty, which shows that it is not set."""
    if is_secret:
        return MASK if value else value
    if isinstance(value, dict):
        return {name: masked_value(each, is_secret=is_secret_name(str(name))) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(map(masked_value, value))
    return masked(value) if isinstance(value, str) else value


def masked_in(message: str, values: Iterable[Any]) -> str:
    """Return a message with `masked` applied to each of the values that it quotes. A value may be a list."""
    for value in values:
        if isinstance(value, list | tuple):
            message = masked_in(message, value)
        elif isinstance(value, str) and (shown := masked(value)) != value:
            message = message.replace(repr(value), repr(shown)).replace(value.strip(), shown.strip())
    return message


def masked_repr(struct: msgspec.Struct, secret_fields: Container[str]) -> str:
    """Return the representation of a struct without its secrets."""
    fields = (
        f"{name}={masked_value(getattr(struct, name), is_secret=name in secret_fields)!r}" for name in struct.__struct_fields__
    )
    return f"{type(struct).__name__}({', '.join(fields)})"
