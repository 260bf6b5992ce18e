"""Parsing and formatting of addresses: ``host:port`` and ``[v6]:port``."""

import ipaddress
from typing import Final, NamedTuple

from hypercache.errors import ConfigurationError
from hypercache.limits import MEMBER_TEXT_MAX_BYTES

ANYWHERE: Final = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound
"""The wildcard addresses, which listen on all interfaces."""

_IPV4_MAPPED: Final = "::ffff:"
_LOOPBACK_NAMES: Final = frozenset(("localhost", "localhost.localdomain", "ip6-localhost"))
_NOT_IN_HOSTS: Final = frozenset(" /@,=")


class RelayedAddress(NamedTuple):
    """The peer address of a relayed connection: host, port and node id of the relay."""

    host: str
    port: int
    relay: int


def parse_address(text: str, *, lowest_port: int = 1) -> tuple[str, int]:
    """Return the host and port. A listener passes ``lowest_port=0`` to allow port 0, meaning any free port.

    Raises:
        ConfigurationError: the text is not an address.
    """
    host, colon, port = text.strip().rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        host = ""
    if not colon or not host or not port.isdecimal() or not lowest_port <= int(port) < 65536:
        raise ConfigurationError(f"{text!r} is not a valid address; write HOST:PORT or [IPV6]:PORT")
    return host, int(port)


def advertised_address(setting: str, port: int, what: str) -> str:
    """Return the address that a port advertises to clients or peers.

    ``setting`` is HOST:PORT, or only HOST to use the listening ``port``. ``what`` names the setting in errors.

    Raises:
        ConfigurationError: the setting has neither form, or is not an address that can be connected to.
    """
    text = setting.strip()
    try:
        host, port = parse_address(text)
    except ConfigurationError:
        host = text.removeprefix("[").removesuffix("]")
        if ":" in host and not _is_ipv6(host):
            host = ""
    address = format_address(host, port)
    is_host = host and host not in ANYWHERE and not host.isdecimal() and host.isprintable() and not set(host) & _NOT_IN_HOSTS
    if not is_host or len(address.encode()) > MEMBER_TEXT_MAX_BYTES:
        raise ConfigurationError(f"{what} = {setting!r} is not an address that others can reach; write HOST:PORT, or HOST alone")
    return address


def names_port(setting: str) -> bool:
    """Return whether an advertised address includes a port."""
    try:
        parse_address(setting)
    except ConfigurationError:
        return False
    return True


def is_ip_address(host: str) -> bool:
    """Return whether a host is an IPv4 or IPv6 address."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_local(host: str) -> bool:
    """Return whether a host name or an IP address leads to the machine on which it is used."""
    return ipaddress.ip_address(host).is_loopback if is_ip_address(host) else host.lower() in _LOOPBACK_NAMES


def _is_ipv6(host: str) -> bool:
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return False
    return True


def format_address(host: str, port: int) -> str:
    """Return ``host:port``, with an IPv6 host in brackets. An IPv4 peer of a port on ``[::]`` gets its IPv4 address."""
    if "." in host:
        host = host.removeprefix(_IPV4_MAPPED)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
