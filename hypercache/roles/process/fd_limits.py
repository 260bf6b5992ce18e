"""The open-file limit, and its division among clients, handshakes and the node's own files."""

import resource
from typing import TYPE_CHECKING

from msgspec.structs import replace
from twisted.logger import Logger

from hypercache.limits import OPERATORS_MAX_COUNT
from hypercache.roles.process._limits import OWN_DESCRIPTORS_COUNT

if TYPE_CHECKING:
    from hypercache.config import Settings

_log = Logger()


def fit_to_fd_limit(settings: Settings) -> Settings:
    """Raise the open-file limit. If it is still too low, lower the connection limits to leave room for peers and files."""
    resp, cluster = settings.resp, settings.cluster
    clients = clients_that_fit(resp.max_clients, cluster.handshakes_max)
    if clients < resp.max_clients:
        _log.warn(
            "resp.max_clients is {fitting} instead of {wanted}: only {limit} files may be open; for all of them: ulimit -n {files}",
            fitting=clients,
            wanted=resp.max_clients,
            limit=_allow_files(0),
            files=_files_for(resp.max_clients, cluster.handshakes_max),
        )
        resp = replace(resp, max_clients=clients)
    return replace(settings, resp=resp, cluster=replace(cluster, handshakes_max=_non_members_that_fit(cluster.handshakes_max)))


def clients_that_fit(clients: int, handshakes: int) -> int:
    """Raise the open-file limit, and return how many clients fit besides ``handshakes`` pending and as many completed ones."""
    wanted = _files_for(clients, handshakes)
    limit = _allow_files(wanted)
    if limit >= wanted:
        return clients
    own = min(OWN_DESCRIPTORS_COUNT, limit // 4)
    return max(1, min(clients, limit - own - OPERATORS_MAX_COUNT - 2 * _non_members_that_fit(handshakes)))


def _files_for(clients: int, handshakes: int) -> int:
    return clients + 2 * handshakes + OPERATORS_MAX_COUNT + OWN_DESCRIPTORS_COUNT


def _non_members_that_fit(handshakes: int) -> int:
    return max(1, min(handshakes, _allow_files(0) // 16))


def _allow_files(wanted: int) -> int:
    """Raise the open-file limit towards ``wanted``, up to the hard limit. Return the resulting limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return 1 << 30
    if soft < wanted:
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return soft
