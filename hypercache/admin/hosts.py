"""The host names at which the admin port answers.

Any web site can point its own name at this machine, and so become the same origin as the admin port (DNS rebinding). The browser
then sends that name in the Host header.
"""

import platform
import re
from typing import TYPE_CHECKING, Final

from hypercache.errors import ConfigurationError
from hypercache.net.addresses import is_ip_address

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.config import Settings

_AUTHORITY: Final = re.compile(r"(?:\[(?P<address>[0-9a-f:.]+)(?:%[\w.-]+)?\]|(?P<name>[\w.-]{1,254}))(?::[0-9]*)?", re.ASCII)


def host_of(authority: str) -> str:
    """Return the host in ``HOST`` or ``HOST:PORT``, in lower case and without a final dot; empty if it is malformed."""
    match = _AUTHORITY.fullmatch(authority.strip().lower())
    return "" if match is None else (match["address"] or match["name"]).removesuffix(".")


def allowed_names(settings: Settings) -> frozenset[str]:
    """Return the names of this process's admin port. Raises ConfigurationError for an invalid entry of ``admin.hosts``."""
    advertised = (each.advertise for each in (settings.node, settings.resp, settings.resp_cluster, settings.remote))
    names = set(map(host_of, ("localhost", platform.node(), *advertised)))
    for entry in map(str.strip, settings.admin.hosts):
        name = host_of(re.sub(r"(?i)^https?://|/$", "", entry))
        if entry and not name and not is_ip_address(entry):
            raise ConfigurationError(f"admin.hosts has {entry!r}, which is not a host name; list each name, without wildcards")
        names.add(name)
    return frozenset(names - {""})


def host_refusal(authority: str, names: Collection[str]) -> str:
    """Return why a request for ``HOST[:PORT]`` is refused; empty if the host is an IP address or one of the ``names``."""
    host = host_of(authority)
    if not host:
        return "the Host header is missing or malformed; send an IP address, or a name in admin.hosts"
    if host in names or is_ip_address(host):
        return ""
    return f"the host name {host} is not allowed; add it to admin.hosts, or use an IP address"
