"""Parsing of listen settings: a Twisted endpoint string, a port number, HOST:PORT, or ``off``."""

import ipaddress
import re
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.endpoints import serverFromString

from hypercache.config.saved_text import at_home
from hypercache.errors import ConfigurationError
from hypercache.net.addresses import ANYWHERE, is_local, parse_address

if TYPE_CHECKING:
    from hypercache.net.reactor.interfaces import IReactor

OFF: Final = "off"
_ENDPOINT_TYPES: Final = ("tcp", "tcp6", "ssl", "unix", "systemd", "tls")
_SEPARATOR: Final = re.compile(r"(?<!\\):")
_USAGE: Final = "write a port, HOST:PORT, a Twisted endpoint string such as tcp:6379:interface=127.0.0.1, or off"


def endpoint_string(setting: str, what: str) -> str | None:
    """Convert a listen setting to a Twisted endpoint string, or None for ``off``. ``what`` names the setting in errors.

    Raises:
        ConfigurationError: the setting is not a valid listen address.
    """
    text = setting.strip()
    if text.lower() == OFF:
        return None
    kind, _, rest = text.partition(":")
    if kind not in _ENDPOINT_TYPES:
        text = _tcp(text, kind, rest, f"{what} = {setting!r} is not a valid listen address")
    elif kind == "unix":
        text = f"unix:{at_home(rest)}"
    host = interface_of(text)
    if host.replace(".", "").isdecimal() and _address(host) is None:
        raise ConfigurationError(f"{what} = {setting!r} is not a valid listen address; {host} is not an IP address")
    return text


def _tcp(text: str, host: str, port: str, error_prefix: str) -> str:
    """Convert a port number (loopback) or HOST:PORT to an endpoint string. An empty host or ``*`` means all IPv4 addresses.

    ``[::]`` means all addresses, also on a kernel without IPv6.
    """
    if text.isdecimal():
        text = f"127.0.0.1:{text}"
    elif port and host in ("", "*"):
        text = f"0.0.0.0:{port}"
    try:
        host, number = parse_address(text, lowest_port=0)
    except ConfigurationError:
        port = text.rpartition(":")[2]
        reason = "a port is at most 65535" if port.isdecimal() and int(port) > 65535 else _USAGE
        raise ConfigurationError(f"{error_prefix}; {reason}") from None
    if host == "::" and not socket.has_dualstack_ipv6():
        host = ANYWHERE[0]
    escaped = host.replace(":", "\\:")
    return f"{'tcp6' if ':' in host else 'tcp'}:{number}:interface={escaped}"


def make_endpoint(setting: str, what: str, reactor: IReactor) -> Any:
    """Return the `IStreamServerEndpoint` for a listen setting, or None for ``off``.

    ``what`` names the setting in errors.

    Raises:
        ConfigurationError: the setting is not a valid endpoint.
    """
    endpoint = endpoint_string(setting, what)
    if endpoint is None:
        return None
    if endpoint.startswith("unix:"):
        directory = Path(_SEPARATOR.split(endpoint)[1].removeprefix("address=").replace("\\:", ":")).parent
        if not directory.is_dir():
            raise ConfigurationError(f"{what} = {setting!r} is not a valid listen address; there is no directory {directory}")
    if has_own_tls(endpoint):
        # Imported late: loading OpenSSL slows down the start of a node without TLS.
        from hypercache.net.tls._callbacks import NO_CALLBACKS, has_callbacks

        if not has_callbacks():
            raise ConfigurationError(f"{what} = {setting!r} {NO_CALLBACKS}, or use a TCP address and the port's TLS settings")
    try:
        return serverFromString(reactor, with_private_mode(endpoint))
    except Exception as error:
        raise ConfigurationError(f"{what} = {setting!r} is not a valid listen address ({error}); {_USAGE}") from error


def has_own_tls(endpoint: str) -> bool:
    """Return whether an endpoint string sets up TLS itself, and not through the port's TLS settings."""
    return endpoint.strip().startswith(("ssl:", "tls:"))


def with_private_mode(endpoint: str) -> str:
    """Return an endpoint string in which a Unix socket has the mode 600, unless it has another. Twisted's default is 666.

    Twisted sets the mode before the socket listens, so no client can connect earlier.
    """
    parts = _SEPARATOR.split(endpoint)
    # An endpoint such as haproxy wraps another.
    if "unix" not in parts[:2]:
        return endpoint
    arguments = parts[parts.index("unix") + 1 :]
    has_mode = any(each.startswith("mode=") for each in arguments) or any("=" not in each for each in arguments[1:])
    return endpoint if has_mode else f"{endpoint}:mode=600"


def is_private_socket(endpoint: str) -> bool:
    """Return whether an endpoint string is a Unix socket whose mode keeps out other users."""
    kind, arguments, options = split_endpoint(with_private_mode(endpoint))
    # To connect needs write permission.
    return kind == "unix" and not (options.get("mode") or "".join(arguments[1:2])).endswith(("2", "3", "6", "7"))


def requested_port(endpoint: str) -> int:
    """Return the port number in an endpoint string; 0 if it has none or requests any free port."""
    kind, _, rest = endpoint.partition(":")
    port = rest.partition(":")[0].removeprefix("port=")
    return int(port) if kind in ("tcp", "tcp6", "ssl", "tls") and port.isdecimal() else 0


def is_same_address(endpoint: str, other: str) -> bool:
    """Return whether two endpoint strings conflict, so that only one of them can be bound."""
    port, hosts = requested_port(endpoint), {interface_of(endpoint), interface_of(other)}
    if not port:
        return endpoint == other and endpoint.startswith("unix:")
    return port == requested_port(other) and (len(hosts) == 1 or not hosts.isdisjoint(("", *ANYWHERE)))


def is_loopback(endpoint: str) -> bool:
    """Return whether an endpoint is reachable only from this machine."""
    if endpoint.startswith("unix:"):
        return True
    return is_local(interface_of(endpoint))


def interface_of(endpoint: str) -> str:
    """Return the host in an endpoint string; empty if it has none."""
    return split_endpoint(endpoint)[2].get("interface", "")


def split_endpoint(endpoint: str) -> tuple[str, list[str], dict[str, str]]:
    """Return the kind, the positional arguments and the options of an endpoint string. As in Twisted, the last option wins."""
    kind, *parts = (part.replace("\0", ":") for part in endpoint.replace("\\:", "\0").split(":"))
    options = {name: value for name, is_option, value in (part.partition("=") for part in parts) if is_option}
    return kind.lower(), [part for part in parts if "=" not in part], options


def _address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse a host as an IP address; None if it is a host name."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None
