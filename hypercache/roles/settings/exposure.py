"""Which ports may be reached from other machines."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.errors import ConfigurationError
from hypercache.net.endpoints import endpoint_string, is_loopback

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.config import Settings


def check_exposure(settings: Settings, sections: Iterable[str] = ("resp", "cluster", "admin")) -> None:
    """Raise ConfigurationError if other machines could reach the node without protection. The text says how to go on."""
    if settings.security.insecure:
        return
    clients = bool(settings.resp.password or settings.resp_tls.certificate), "set resp.password or resp_tls.certificate"
    ways = {
        "resp": clients,
        "resp_cluster": clients,
        "cluster": (
            bool(settings.security.auth.strip().lower() != "none" or settings.cluster_tls.certificate),
            'set security.auth = "hmac" with a key file, or cluster_tls.certificate',
        ),
        "admin": (bool(settings.admin_tls.certificate), "set admin_tls.certificate"),
    }
    for section in sections:
        is_protected, way = ways[section]
        listen = getattr(settings, section).listen
        endpoint = endpoint_string(listen, f"{section}.listen")
        if endpoint is None or is_loopback(endpoint) or is_protected:
            continue
        raise ConfigurationError(
            f"{section}.listen = {listen!r} can be reached from other machines without any protection; {way}, listen on a loopback "
            "address, or, where the network itself is trusted, set security.insecure = true"
        )
