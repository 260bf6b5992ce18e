"""Parser for server addresses: HOST:PORT, HOST, ``redis://``, ``rediss://`` and ``unix:``."""

from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from hypercache.config.saved_text import at_home
from hypercache.errors import ConfigurationError
from hypercache.masking import masked_repr
from hypercache.net.addresses import format_address, parse_address

DEFAULT_PORT: Final = 6379
_FORMS: Final = "write HOST:PORT, [IPV6]:PORT, redis://USER:PASSWORD@HOST:PORT/DATABASE, rediss://… for TLS, or unix:/PATH"
_SCHEMES: Final = {"redis": False, "rediss": True}

Address = tuple[str, int]
"""Host and port, or the path of a UNIX socket and 0."""


class Servers(msgspec.Struct, frozen=True):
    """Parsed server addresses and the connection options in them."""

    addresses: tuple[Address, ...]  # without duplicates
    is_secure: bool = False  # whether to use TLS
    # `user`, `password` and `database` come from the URLs; None if no URL has them.
    user: str | None = None
    password: str | None = None
    database: int | str | None = None

    def __repr__(self) -> str:
        return masked_repr(self, ("password",))


def display_address(address: Address) -> str:
    """Format an address for messages."""
    host, port = address
    return format_address(host, port) if port else f"unix:{host}"


def parse_servers(*texts: str) -> Servers:
    """Parse addresses separated by commas or spaces. Raises ConfigurationError if they are invalid or conflict."""
    words = [each for text in texts for each in text.replace(",", " ").split()]
    for each in words:
        _check_credentials(each)
    found = [_parse(each) for each in words]
    if not found:
        raise ConfigurationError(f"no server address given; {_FORMS}")
    options: dict[str, set[object]] = {}
    for name in ("is_secure", "user", "password", "database"):
        options[name] = {getattr(each, name) for each in found} - {None}
        if len(options[name]) > 1:
            what = "only some of them use TLS" if name == "is_secure" else f"they differ in {name}"
            raise ConfigurationError(f"all servers of a client must belong to one cluster, but {what}")
    addresses = dict.fromkeys(address for each in found for address in each.addresses)
    return Servers(tuple(addresses), **{name: next(iter(values), None) for name, values in options.items()})  # type: ignore[arg-type]


def _check_credentials(text: str) -> None:
    """Refuse an address whose password has a delimiter, before parts of that password are taken for a host or an option."""
    before, at, _ = text.rpartition("@")
    _, colon, credentials = before.partition("://")
    if at and not text.startswith("unix:") and (not colon or set(credentials) & set("/?#[]")):
        raise ConfigurationError(
            f"{_redacted(text)!r} is not a valid address; write redis://USER:PASSWORD@HOST:PORT, and percent-encode "
            "/ ? # [ ] , and spaces in the password, such as %2F for /"
        )


def _redacted(text: str) -> str:
    """Return an address without its credentials and options."""
    _, at, rest = text.rpartition("@")
    return ("…@" if at else "") + rest.partition("?")[0]


def _parse(text: str) -> Servers:
    scheme, colon, rest = text.partition("://")
    if text.startswith("unix:"):
        return Servers(((at_home(text.removeprefix("unix:").removeprefix("//")), 0),))
    if not colon:
        return Servers((_address(text, text),))
    if scheme.lower() not in _SCHEMES:
        raise ConfigurationError(f"{_redacted(text)!r} is not a cache address; {_FORMS}")
    try:
        parts = urlsplit(f"redis://{rest}")
        host, port = parts.hostname or "localhost", parts.port or DEFAULT_PORT
    except ValueError:
        # The error's text may quote the password. Without an @, what stands for the port may be one.
        shown = _redacted(rest) if "@" in rest else rest.partition(":")[0] + ":…"
        raise ConfigurationError(f"{scheme}://{shown} is not a valid address: bad host or port; {_FORMS}") from None
    options = dict(parse_qsl(parts.query))
    database = unquote(parts.path.strip("/")) or options.pop("db", "")
    if options:
        raise ConfigurationError(f"{next(iter(options))!r} is not a supported URL option; pass options as arguments")
    return Servers(
        ((host, port),),
        _SCHEMES[scheme.lower()],
        unquote(parts.username) if parts.username else None,
        unquote(parts.password) if parts.password else None,
        (int(database) if database.isdecimal() else database) if database else None,
    )


def _address(text: str, given: str) -> Address:
    """Parse HOST or HOST:PORT."""
    is_bare = text.count(":") > 1 and not text.startswith("[")
    if is_bare or ":" not in text.rpartition("]")[2]:
        text = f"[{text}]:{DEFAULT_PORT}" if is_bare else f"{text}:{DEFAULT_PORT}"
    try:
        return parse_address(text)
    except ConfigurationError:
        raise ConfigurationError(f"{given!r} is not a valid address; {_FORMS}") from None
